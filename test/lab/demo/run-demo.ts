/** Runs `dpr lab demo` into a pipe, and checks what every complete run must print. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, onTestFinished } from 'vitest'

export const DPR = join(import.meta.dirname, '../../../cli/dpr')

/** @param wrapper a command that runs the demo with fewer privileges */
export function startDemo(flags: readonly string[], wrapper: readonly string[] = []) {
  const [program, ...args] = [...wrapper, DPR, 'lab', 'demo', ...flags]
  // In its own session, the demo does not share a scheduler autogroup with other tests.
  const child = spawn(program!, args, { detached: true })
  const output = { stdout: '', stderr: '' }
  for (const name of ['stdout', 'stderr'] as const)
    child[name].setEncoding('utf8').on('data', (text: string) => (output[name] += text))
  const ended = once(child, 'close').then(() => ({ ...output, code: child.exitCode }))
  onTestFinished(async () => {
    child.kill()
    await ended
  })
  return { child, output, ended }
}

/** @returns the output */
export async function expectSuccess({ ended }: ReturnType<typeof startDemo>): Promise<string> {
  const { code, stdout, stderr } = await ended
  expect({ code, stderr }, stdout).toEqual({ code: 0, stderr: '' })
  expect(stdout).not.toMatch(/.{101}/)
  expect(stdout.split('\n').slice(-24).join('\n')).toMatch(/^What happened.*All 9 checks passed.\n$/s)
  expect(stdout, 'a table row without traffic').not.toMatch(/^ +0 s /m)
  const lastSecond = Number([...stdout.matchAll(/^ +(\d+) s /gm)].at(-1)![1])
  expect(lastSecond, 'the traffic outlasts the RSTs for the node that fails in second 6').toBeGreaterThanOrEqual(14)
  expect(stdout).toContain('long-lived connections: 20 opened')
  return stdout
}
