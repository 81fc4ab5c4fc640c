/**
 * Preact hook that fetches a response from the daemon and refreshes it while the tab is visible. Responses to outdated
 * requests are ignored.
 */
import { useEffect, useState } from 'preact/hooks'
import type { Connection } from './connection.ts'

export interface Query {
  path: string
  words: Record<string, string>
  /** Refresh interval. Without it, the request is sent once. */
  everyMs?: number
  /** Change this number to repeat a request with the same parameters. */
  turn?: number
}

/** The response, an error message, or undefined while loading or without a request. */
export type Fetched<Answer> = Answer | string | undefined

export function useQuery<Answer extends object>(connection: Connection, query: Query | undefined): Fetched<Answer> {
  const [answer, setAnswer] = useState<Fetched<Answer>>(undefined)
  useEffect(() => {
    setAnswer(undefined)
    if (query === undefined) return undefined
    const { path, words, everyMs } = query
    let isOver = false
    const take = (value: Answer | string): void => {
      if (!isOver) setAnswer(value)
    }
    const ask = (): void => {
      connection.ask<Answer>(path, words).then(take, (error: unknown) => take(errorMessage(error)))
    }
    ask()
    // Skip the refresh in a hidden tab, because each request queries all nodes.
    const timer = everyMs === undefined ? undefined : setInterval(() => document.hidden || ask(), everyMs)
    return () => {
      isOver = true
      clearInterval(timer)
    }
  }, [JSON.stringify(query)])
  return answer
}

export function errorMessage(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}
