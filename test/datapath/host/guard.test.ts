/** Runs the guard script in every shell that may be /bin/sh, with fake tools that record their input or hang. */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { GUARD_SCRIPT } from '../../../datapath/host/guard.ts'

/** Shells of this machine, by the names of their files. */
const SHELLS = ['sh', 'dash', 'bash', 'busybox'].filter(
  (name) => spawnSync(name, ['-c', 'exit 7'], { argv0: 'sh' }).status === 7,
)
const TOOLS = ['ip', 'nft', 'tc']
const WRITE_DOWN = `{ printf '%s:' "\${0##*/}"; tr '\\n' ';'; echo; } >>"$LOG"`
const HANG = 'exec sleep 1000'
/**
 * Stand-in for the `timeout` of uutils, which waits for a command that ignores SIGTERM, as everything does that the guard starts.
 */
const TIMEOUT = 'while [ "${1#-}" != "$1" ]; do shift; done; shift; "$@"; exit 124'
const ORDERS = 'last link show;address show\nset eth0,eth1 add table ip x;\n'

/** Runs the guard until it ends. @returns what the tools were told when the daemon had died, a line for each call */
async function fire(
  shell: string,
  orders: string,
  hanging: readonly string[] = [],
  script = GUARD_SCRIPT,
): Promise<string[]> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-guard-'))
  const file = (name: string): string => join(directory, name)
  try {
    const scripts = TOOLS.map((name) => [name, hanging.includes(name) ? HANG : WRITE_DOWN] as const)
    for (const [name, body] of [...scripts, ['timeout', TIMEOUT] as const]) {
      writeFileSync(file(name), `#!/bin/sh\n${body}\n`)
      chmodSync(file(name), 0o755)
    }
    writeFileSync(file('log'), '')
    const guard = spawn(shell, ['-c', script, 'dpr-guard', ...TOOLS.map(file)], {
      argv0: 'sh',
      env: { PATH: `${directory}:${process.env['PATH']}`, LOG: file('log') },
      stdio: ['pipe', 'ignore', 'ignore'],
    })
    guard.stdin.end(orders)
    await once(guard, 'exit')
    return readFileSync(file('log'), 'utf8').split('\n').slice(0, -1)
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

describe.concurrent.each(SHELLS)('in %s', (shell) => {
  it('passes each tool its commands and removes the filters of every interface twice', async () => {
    const [ip, nft, ...tc] = await fire(shell, ORDERS)
    expect([ip, nft]).toEqual(['ip:link show;address show;', 'nft:add table ip x;;'])
    expect(tc).toHaveLength(2)
    expect(tc[0]).toMatch(/^tc:filter del dev eth0 .*filter del dev eth1 /u)
    expect(tc[1]).toBe(tc[0])
  })

  it('removes the filters even if ip and nft hang', async () => {
    const told = await fire(shell, ORDERS, ['ip', 'nft'])
    expect(told.map((line) => line.slice(0, 3))).toEqual(['tc:', 'tc:'])
  })

  it('exits even if the filters cannot be removed', async () => {
    // No tool responds, so the timeouts can expire immediately.
    expect(await fire(shell, ORDERS, TOOLS, `sleep() { :; }${GUARD_SCRIPT}`)).toEqual([])
  })

  it('does nothing after a clean shutdown', async () => {
    expect(await fire(shell, `${ORDERS}done\n`)).toEqual([])
  })
})
