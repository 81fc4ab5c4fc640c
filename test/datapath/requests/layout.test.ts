/** Checks the TypeScript layout of the request meter against the C definitions. */
import { expect, it } from 'vitest'
import * as layout from '../../../datapath/requests/layout.ts'
import { checkInC, structureFacts } from '../c-layout.ts'

it('has the constants, sizes and offsets of the C header', () => {
  const { METERED_BYTES, ...constants } = layout
  const facts = [
    ...Object.entries(constants).filter(([, value]) => typeof value === 'number'),
    ...(['METER', 'METER_BUCKET', 'TERMS', 'SERVICE_TIMES'] as const).flatMap((name) =>
      structureFacts(name, constants[name]),
    ),
    ['sizeof(struct metered)', METERED_BYTES],
    ...Object.entries(layout.METERED).map(([field, at]) => [`__builtin_offsetof(struct metered, ${field})`, at]),
  ]
  expect(() => checkInC('requests-layout.h', facts)).not.toThrow()
  expect(() => checkInC('requests-layout.h', [...facts, ['sizeof(struct terms)', 1]])).toThrow(/struct terms/)
})
