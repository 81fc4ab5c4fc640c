/** Tests the parsing of dnsperf output. */
import { expect, test } from 'vitest'
import { parseDnsperf } from '../../../../lab/bench/hosts/dns.ts'

const said = (sent: number, completed: number, codes: string): string => `Statistics:

  Queries sent:         ${sent}
  Queries completed:    ${completed} (99.98%)
  Queries lost:         ${sent - completed} (0.02%)

  Response codes:       ${codes}
  Average packet size:  request 33, response 49
  Run time (s):         2.000912
  Queries per second:   16277.577425
`

test.each([
  ['all answered', said(32_570, 32_570, 'NOERROR 32570 (100.00%)'), []],
  ['few lost', said(32_570, 32_564, 'NOERROR 32564 (100.00%)'), []],
  ['many lost', said(1_000, 900, 'NOERROR 900 (100.00%)'), ['100 of 1000 queries got no response']],
  ['errors', said(1_000, 1_000, 'NOERROR 900 (90.00%), SERVFAIL 100 (10.00%)'), ['100 responses were errors']],
])('%s', (_name, output, problems) => {
  expect(parseDnsperf(output)).toEqual({ perSecond: 16_277.577425, problems })
})

test('throws on output without statistics', () =>
  expect(() => parseDnsperf('Error: no route to host')).toThrow('no route to host'))
