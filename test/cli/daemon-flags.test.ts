/** The V8 flags with which cli/dpr starts the daemon. */
import { execFileSync, spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { DPR } from './run-dpr.ts'

const FLAGS = [...readFileSync(DPR, 'utf8').matchAll(/options="\$options (.*)"/gu)].flatMap(([, flags]) =>
  flags!.split(' '),
)

/** Prints the growth of the C heap during about a thousand minor garbage collections. */
const SCRIPT = `
  const koffi = require('koffi')
  const fields = ['arena', 'ordblks', 'smblks', 'hblks', 'hblkhd', 'usmblks', 'fsmblks', 'uordblks', 'fordblks', 'keepcost']
  const info = koffi.struct(Object.fromEntries(fields.map((name) => [name, 'size_t'])))
  const mallinfo = koffi.load('libc.so.6').func('mallinfo2', info, [])
  function allocate(count) {
    for (let i = 0; i < count; i++) globalThis.garbage = new Array(1_000)
    return mallinfo().uordblks
  }
  const used = Array.from({ length: 12 }, () => allocate(20_000))
  // The lowest values leave out the temporary memory of the JIT compiler.
  console.log(Math.min(...used.slice(-3)) - Math.min(...used.slice(1, 4)))`

it(
  'a thread that never returns to its event loop, like a packet thread, does not leak memory',
  { tags: 'long' },
  () => {
    const grown = execFileSync(process.execPath, [...FLAGS, '-e', SCRIPT], { encoding: 'utf8' })
    expect(Number(grown)).toBeLessThan(30_000)
  },
)

it('garbage is collected before an explicit exit, which could otherwise deadlock with a compiler thread', () => {
  const spy = encodeURIComponent("if (globalThis.gc) globalThis.gc = () => console.log('collected')")
  const env = { ...process.env, NODE_OPTIONS: `--import=data:text/javascript,${spy}` }
  const run = (word: string) => spawnSync(DPR, [word], { env, encoding: 'utf8' })
  expect(run('no-such-command')).toMatchObject({ status: 2, stdout: 'collected\n' })
  expect(run('--version').stdout).toMatch(/^dpr .*\n$/u)
})
