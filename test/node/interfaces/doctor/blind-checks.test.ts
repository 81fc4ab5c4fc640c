import { expect, test } from 'vitest'
import { evaluateNormalResponses } from '../../../../node/interfaces/doctor/blind-checks.ts'

const check = (answer: string, normal?: string) => ({ service: 'tcp/443', answer, ...(normal && { normal }) })
const BLIND = check('status 404', 'status 404 with an untrusted certificate')

test.each([
  ['404 is normal at every address', [BLIND, BLIND], 1],
  ['one address has not learned yet', [BLIND, check('status 404')], 1],
  ['one address reaches the application', [BLIND, check('status 200', 'status 200')], 0],
  ['404 is a change', [check('status 404', 'status 200')], 0],
  ['the application has started', [check('status 200', 'status 404')], 0],
  ['an http check expects 404', [check('status 404')], 0],
])('suggestions if %s', (_, checks, count) => {
  expect(evaluateNormalResponses(checks).map(({ status }) => status)).toEqual(Array(count).fill('ok'))
})
