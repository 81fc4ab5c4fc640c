/** The delivery maps as TypeScript reads them, against the C definitions: a C compiler checks the assertions. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { arch } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import * as layout from '../../../datapath/delivery/layout.ts'

const STRUCTURES = ['TRANSLATION', 'NAT_BUCKET', 'LINK', 'ROUTE', 'FAMILY', 'PROBE', 'DELIVERY'] as const

function check(values: readonly (readonly unknown[])[]): void {
  const lines = values.map(
    ([expression, value]) => `_Static_assert((${String(expression)}) == ${String(value)}, "${String(expression)}");`,
  )
  const system = `/usr/include/${arch() === 'arm64' ? 'aarch64' : 'x86_64'}-linux-gnu`
  const headers = ['-I', join(import.meta.dirname, '../../../datapath/kernel'), '-idirafter', system]
  const input = `#include "translations.h"\n${lines.join('\n')}\n`
  execFileSync('clang', ['-target', 'bpf', '-fsyntax-only', ...headers, '-x', 'c', '-'], { input, stdio: 'pipe' })
}

it('has the constants, sizes and offsets of the C headers', () => {
  const values = [
    ...Object.entries({ ...layout }).filter(([, value]) => typeof value === 'number'),
    ...layout.ENTRANCES.map((name, i) => [`ENTRANCE_${name.toUpperCase()}`, i]),
    ...STRUCTURES.flatMap((name) => {
      const { bytes, ...fields } = { ...layout }[name]
      const type = `struct ${name.toLowerCase()}`
      return [
        [`sizeof(${type})`, bytes],
        ...Object.entries(fields).map(([field, at]) => [`__builtin_offsetof(${type}, ${field})`, at]),
      ]
    }),
  ]
  expect(() => check(values)).not.toThrow()
  expect(() => check([...values, ['sizeof(struct route)', 1]])).toThrow(/struct route/)
})

it.each(['delivery.bpf.o', 'dpr.bpf.o'])(
  '%s has no anonymous constants, for which Linux 5.10 rejects its BTF',
  (name) => {
    const object = readFileSync(join(import.meta.dirname, '../../../datapath/kernel', name))
    expect(object.includes('.rodata')).toBe(false)
  },
)
