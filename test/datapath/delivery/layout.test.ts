/** Checks the TypeScript layout of the delivery maps against the C definitions, using a C compiler. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import * as layout from '../../../datapath/delivery/layout.ts'
import { checkInC, structureFacts } from '../c-layout.ts'

const STRUCTURES = ['TRANSLATION', 'NAT_BUCKET', 'LINK', 'ROUTE', 'FAMILY', 'PROBE', 'DELIVERY'] as const

const check = (values: readonly (readonly unknown[])[]) => checkInC('translations.h', values)

it('has the constants, sizes and offsets of the C headers', () => {
  const values = [
    ...Object.entries({ ...layout }).filter(([, value]) => typeof value === 'number'),
    ...layout.ENTRANCES.map((name, i) => [`ENTRANCE_${name.toUpperCase()}`, i]),
    ...STRUCTURES.flatMap((name) => structureFacts(name, { ...layout }[name])),
  ]
  expect(() => check(values)).not.toThrow()
  expect(() => check([...values, ['sizeof(struct route)', 1]])).toThrow(/struct route/)
})

it.each(['delivery.bpf.o', 'dpr.bpf.o', 'bypass.bpf.o'])(
  '%s has no anonymous constants, for which Linux 5.10 rejects its BTF',
  (name) => {
    const object = readFileSync(join(import.meta.dirname, '../../../datapath/kernel/programs', name))
    expect(object.includes('.rodata')).toBe(false)
  },
)
