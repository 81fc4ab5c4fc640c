/** Doctor findings about errors. */
import { expect, it } from 'vitest'
import { HostError } from '../../../../system/errors.ts'
import { resultsOfError } from '../../../../node/interfaces/doctor/check.ts'

it('an error becomes a finding, and its extra lines become details', () => {
  const error = new HostError('E_NO_BPF', 'refused\n1: bad\n2: worse', 'Do this.')
  expect(resultsOfError(error)).toEqual([
    { status: 'problem', found: 'refused', remedy: 'do this', details: ['1: bad', '2: worse'] },
  ])
})
