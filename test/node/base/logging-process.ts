/** Processes that log as the daemon does. */
import { spawn, type ChildProcess } from 'node:child_process'
import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'

const BASE = join(import.meta.dirname, '../../../node/base')

interface Options {
  format?: 'json' | 'pretty'
  /** Descriptors for standard output and standard error; pipes by default. */
  output?: number
  errors?: number
  env?: Record<string, string>
}

/** The arguments of Node.js for a script that sees `log`. */
export function loggingArguments(body: string, format = 'json'): string[] {
  const script = `import { createLogger } from ${JSON.stringify(`${BASE}/log.ts`)}
    import { redirectStandardError } from ${JSON.stringify(`${BASE}/standard-streams.ts`)}
    redirectStandardError()
    const log = createLogger({ level: 'info', format: '${format}' })
    ${body}`
  return ['--input-type=module', '-e', script]
}

export function logging(body: string, { format, output, errors, env }: Options = {}): ChildProcess {
  const child = spawn(process.execPath, loggingArguments(body, format), {
    stdio: ['pipe', output ?? 'pipe', errors ?? 'pipe'],
    env: { ...process.env, ...env },
  })
  onTestFinished(() => void child.kill('SIGKILL'))
  return child
}

export function relayOf({ pid }: ChildProcess): number {
  return Number.parseInt(
    globSync(`/proc/${pid}/task/*/children`)
      .map((file) => readFileSync(file, 'latin1'))
      .join(''),
  )
}
