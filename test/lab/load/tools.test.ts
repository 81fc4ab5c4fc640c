/** Tests the parsing of wrk output, and the rejection of invalid output. */
import { describe, expect, it } from 'vitest'
import { parseWrk } from '../../../lab/load/tools.ts'

const WRK_HEAD = `Running 5s test @ http://10.1.0.101/
  1 threads and 50 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     2.31ms    1.02ms  30.11ms   91.00%
    Req/Sec    21.75k     1.20k   23.90k    70.00%
  108341 requests in 5.01s, 22.11MB read
`
const WRK_TAIL = `Requests/sec:  21625.15
Transfer/sec:      4.41MB
`

describe('wrk', () => {
  it.each([
    { name: 'a clean run', extra: '', socketErrors: 0, badAnswers: 0 },
    {
      name: 'socket errors of every kind',
      extra: '  Socket errors: connect 1, read 20, write 300, timeout 4000\n',
      socketErrors: 4_321,
      badAnswers: 0,
    },
    { name: 'error responses', extra: '  Non-2xx or 3xx responses: 17\n', socketErrors: 0, badAnswers: 17 },
  ])('$name', ({ extra, socketErrors, badAnswers }) => {
    const expected = { requests: 108_341, requestsPerSecond: 21_625.15, socketErrors, badAnswers }
    expect(parseWrk(WRK_HEAD + extra + WRK_TAIL)).toEqual(expected)
  })

  it.each(['', 'unable to connect to 10.1.0.101:80 Connection refused\n', WRK_HEAD])('refuses %j', (output) => {
    expect(() => parseWrk(output)).toThrow(/unexpected wrk output/)
  })
})
