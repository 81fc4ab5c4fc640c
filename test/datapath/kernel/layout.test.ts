/** Checks the TypeScript copies of C structures and constants by compiling static assertions. */
import { execFileSync } from 'node:child_process'
import { arch } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { FLOW_KEY_BYTES, FLOW_VALUE_BYTES } from '../../../datapath/kernel/bypass.ts'
import * as layout from '../../../datapath/kernel/state/layout.ts'
import { JUDGED_MARK } from '../../../datapath/kernel/loader/classifier.ts'
import { snakeCase } from '../c-layout.ts'
import { ROW_LAYOUT } from '../../../datapath/rules/handshake-counters.ts'
import { HANDSHAKES_BYTES, RECORD_LAYOUT } from '../../../datapath/rules/handshakes.ts'

const DIRECTORY = join(import.meta.dirname, '../../../datapath/kernel/programs/include')
const MACHINE = arch() === 'arm64' ? 'aarch64' : 'x86_64'

const STRUCTURES: Readonly<Record<string, Readonly<Record<string, number>>>> = {
  flow_key: layout.KEY,
  known: layout.KNOWN,
  half_open: layout.HALF_OPEN,
  bucket: layout.BUCKET,
  member: layout.MEMBER,
  address: layout.ADDRESS,
  table: layout.TABLE,
  config: layout.CONFIG,
  span: layout.SPAN,
  shared: layout.SHARED,
  event: layout.EVENT,
  per_cpu: layout.PER_CPU,
}

const same = (left: string, right: number): string => `_Static_assert((${left}) == ${right}, "${left}");`

function assertions(): string[] {
  return [
    ...Object.entries({ ...layout, ...RECORD_LAYOUT, ...ROW_LAYOUT }).flatMap(([name, value]) =>
      typeof value === 'number' ? [same(name, value)] : [],
    ),
    ...Object.entries(STRUCTURES).flatMap(([structure, { bytes, ...members }]) => [
      same(`sizeof(struct ${structure})`, bytes!),
      ...Object.entries(members).map(([name, at]) =>
        same(`__builtin_offsetof(struct ${structure}, ${snakeCase(name)})`, at),
      ),
    ]),
    ...layout.KERNEL_COUNTERS.map((name, i) =>
      same(`${name.startsWith('pass') ? '' : 'COUNT_'}${snakeCase(name).toUpperCase()}`, i),
    ),
    same('sizeof(struct handshakes)', HANDSHAKES_BYTES),
    ...layout.EVENT_TYPES.map((name, i) => same(`EVENT_${name.toUpperCase()}`, i)),
  ]
}

function compile(lines: readonly string[], source = 'layout.h'): void {
  const headers = ['-I', DIRECTORY, '-idirafter', `/usr/include/${MACHINE}-linux-gnu`]
  const args = ['-target', 'bpf', '-fsyntax-only', ...headers, '-x', 'c', '-']
  execFileSync('clang', args, { input: `#include "${source}"\n${lines.join('\n')}\n`, stdio: 'pipe' })
}

it('matches layout.h', () => {
  const lines = assertions()
  expect(lines.length).toBeGreaterThan(120)
  compile(lines)
})

it('matches the bypass program', () => {
  const sizes = { 'struct connection': FLOW_KEY_BYTES, 'struct bypassed': FLOW_VALUE_BYTES, passed: 8 }
  compile(
    Object.entries(sizes).map(([name, bytes]) => same(`sizeof(${name})`, bytes)),
    '../bypass.bpf.c',
  )
})

it('matches the packet mark in frame.h', () => compile([same('JUDGED_MARK', JUDGED_MARK)], 'frame.h'))

it('detects a mismatch', () => {
  expect(() => compile(['_Static_assert(sizeof(struct known) == 33, "known");'])).toThrow(/known/)
})
