/** What counts as a changed response, and the rules that take too long for test/world/learned-checks.test.ts. */
import { expect, it } from 'vitest'
import {
  ACCEPTANCE_MS,
  afterResponse,
  hasChanged,
  withAcceptance,
} from '../../../../../node/features/health/responses/baseline.ts'
import { askInBatches, encode, readReports, ROWS_MAX } from '../../../../../node/features/health/responses/messages.ts'
import { changeText, isChange, responseSchema } from '../../../../../node/features/health/responses/response.ts'

const DAY_MS = 86_400_000
const ALONE = { peers: [], isUniform: true, isSuspect: false }

function parse(text: string) {
  const [status, ...defects] = text.split(' ')
  return responseSchema.parse({ status: Number(status) || status, defects })
}
const baselineOf = (text: string) => ({ normal: parse(text), sinceMs: 0 })

it.each([
  ['200', '302', false],
  ['200', '401', true],
  ['404', '403', true],
  ['404', '401', false],
  ['200 untrusted', 'tls-failed', true],
  ['200 untrusted', '200 expired untrusted', true],
  ['200 expired untrusted', '200 untrusted', false],
  ['404', '200 wrong-name', true],
  ['tls-failed', '403 untrusted', false],
  ['not-http', 'closed', false],
])('from %s to %s is a change: %s', (from, to, expected) => {
  expect(isChange(parse(to), parse(from))).toBe(expected)
})

it.each([
  ['an application that starts after DPR', '404', 10_000, 2_000, true],
  ['a single response', '404', 1_000, 500, false],
  ['a maintenance page of an old 404 site', '404', DAY_MS, 300_000, false],
  ['a maintenance page of a new 401 site', '401', 10_000, 300_000, false],
  ['a site that has dropped its password', '401', DAY_MS, 600_000, true],
  ['a renewed certificate', '200 expired', DAY_MS, 2_000, true],
])('whether 200 becomes normal: %s', (_, from, atMs, forMs, isLearned) => {
  const after = afterResponse(baselineOf(from), { ...ALONE, response: parse('200'), forMs, nowMs: atMs + forMs })
  expect(after?.normal).toEqual(parse(isLearned ? '200' : from))
})

it('the text of a change names only new defects', () => {
  expect(changeText(parse('404 wrong-name untrusted'), parse('200 wrong-name'))).toBe(
    'status 404 with an untrusted certificate instead of status 200',
  )
})

it('an accepted status covers the known defects of the certificate, and expires', () => {
  const baseline = withAcceptance(baselineOf('200 untrusted'), parse('401'), 0)
  expect(hasChanged(baseline, parse('401 untrusted'), 1)).toBe(false)
  expect(hasChanged(baseline, parse('401 untrusted expired'), 1)).toBe(true)
  expect(hasChanged(baseline, parse('401 untrusted'), ACCEPTANCE_MS)).toBe(true)
})

it.each([
  ['stays healthy for a while', '401', [false, true]],
  ['is a change if it looks like a crash', '404', [true, true]],
])('the replaced response %s', (_, from, expected) => {
  const accepted = withAcceptance(baselineOf(from), parse('403'), 0)
  const after = afterResponse(accepted, { ...ALONE, response: parse('403'), forMs: 2_000, nowMs: 0 })!
  expect([1, ACCEPTANCE_MS].map((nowMs) => hasChanged(after, parse(from), nowMs))).toEqual(expected)
})

it("a peer's accepted 404 at one address excuses no 404 at another", () => {
  const rowOf = (text: string) => ({ response: parse(text), normal: parse(text), isChanged: false })
  const rows = ['200', '404'].map((text) => ({ ...rowOf(text), isAccepted: text === '404' }))
  const peers = [{ service: 'web', isIpv6: false, page: 0, isServing: true, rows }]
  const baseline = baselineOf('200')
  expect(afterResponse(baseline, { ...ALONE, peers, response: parse('404'), forMs: 2_000, nowMs: 1 })).toBe(baseline)
})

it('no claim of a peer affects a server whose response is unchanged', () => {
  const rows = [{ response: parse('403'), normal: parse('403'), isChanged: false, isAccepted: true }]
  const peers = [{ service: 'web', isIpv6: false, page: 0, isServing: true, rows }]
  const baseline = withAcceptance(baselineOf('404'), parse('403'), 0)
  expect(afterResponse(baseline, { ...ALONE, peers, response: parse('404'), forMs: DAY_MS, nowMs: 1 })).toBe(baseline)
})

it('the longest reports of a full batch fit in one reply', async () => {
  const response = parse('tls-failed wrong-name wrong-name wrong-name')
  const row = { response, normal: response, isChanged: false, isAccepted: false }
  const rows = Array.from({ length: ROWS_MAX }, () => row)
  const names = Array.from({ length: 100 }, (_, i) => String(i).padEnd(63, 'x'))
  let reply = encode([])
  const all = await askInBatches({ ask: async () => reply }, 'h2', names, (services) => {
    reply = encode(
      services.flatMap((service) =>
        [false, true].map((isIpv6) => ({ service, isIpv6, page: 2 ** 32, isServing: false, isBorrowed: false, rows })),
      ),
    )
    expect(readReports(reply)).toBeDefined()
    return { type: 'report', services }
  })
  expect(all).toHaveLength(200)
})
