/** Checks the TypeScript copies of C structures and constants by compiling static assertions. */
import { execFileSync } from 'node:child_process'
import { arch } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { FLOW_KEY_BYTES, FLOW_VALUE_BYTES } from '../../../datapath/kernel/bypass.ts'
import * as layout from '../../../datapath/kernel/state/layout.generated.ts'
import { JUDGED_MARK } from '../../../datapath/kernel/loader/classifier.ts'
import { ROW_LAYOUT } from '../../../datapath/rules/handshake-counters.ts'
import { HANDSHAKES_BYTES, RECORD_LAYOUT } from '../../../datapath/rules/handshakes.ts'

const DIRECTORY = join(import.meta.dirname, '../../../datapath/kernel/programs/include')
const MACHINE = arch() === 'arm64' ? 'aarch64' : 'x86_64'

const same = (left: string, right: number): string => `_Static_assert((${left}) == ${right}, "${left}");`

function compile(lines: readonly string[], source = 'layout.h'): void {
  const headers = ['-I', DIRECTORY, '-idirafter', `/usr/include/${MACHINE}-linux-gnu`]
  const args = ['-target', 'bpf', '-fsyntax-only', ...headers, '-x', 'c', '-']
  execFileSync('clang', args, { input: `#include "${source}"\n${lines.join('\n')}\n`, stdio: 'pipe' })
}

it('the handshake tables of the rules match layout.h', () => {
  expect({ ...layout }).toMatchObject({ ...RECORD_LAYOUT, ...ROW_LAYOUT, HANDSHAKES: { bytes: HANDSHAKES_BYTES } })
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
