/** Runs the procedure of `dpr config apply`, `rollback` and `reset` against simulated nodes. */
import { changeServices, type Change, type ChangeOptions, type ChangeResult } from '../../cli/configuration/change.ts'
import type { Daemon } from '../../cli/configuration/progress.ts'
import { parseServicesFile } from '../../node/base/config/services-file.ts'
import { errorLines } from '../../node/base/errors.ts'
import type { Cluster } from './cluster.ts'
import { marked, OPERATOR } from './documents.ts'

export type Options = Partial<ChangeOptions> & {
  on?: string
  publish?: (send: () => Promise<unknown>) => Promise<unknown>
}

/** @param change a number stands for the services with that mark @returns the result, or the text of the error */
export function run(
  c: Cluster,
  change: Change | unknown[] | number,
  { on = 'h1', publish, ...options }: Options = {},
): Promise<ChangeResult | string> {
  const given = typeof change === 'number' ? marked(change) : change
  const daemon: Daemon = {
    get: (path) => c.node(on).daemon!.get(path),
    post<T>(path: string, body: Record<string, unknown>) {
      const send = () => c.node(on).daemon!.post<T>(path, body)
      return publish && path === '/v1/config' ? (publish(send) as Promise<T>) : send()
    },
  }
  return changeServices(
    daemon,
    Array.isArray(given) ? { kind: 'apply', services: parseServicesFile(JSON.stringify(given), 'test') } : given,
    { key: async () => OPERATOR, nowMs: () => c.nowMs, sleep: (ms) => c.pass(ms), timeoutMs: 15_000, ...options },
  ).catch((error: unknown) => errorLines(error).join('\n'))
}
