/** Overload and load sources in clusters in which all or some nodes measure requests. */
import { expect, test } from 'vitest'
import type { ClusterHostJson } from '../../../../node/base/schema/cluster-api.ts'
import { HOST_COLUMNS } from '../../../../node/interfaces/display/columns.ts'
import { headline } from '../../../../node/interfaces/display/headline.ts'
import { loadSourceText, mixedSourcesText, responseTime } from '../../../../node/interfaces/display/requests.ts'
import { statesText, withStates } from '../../../../node/interfaces/display/states.ts'
import { problems, problemText } from '../../../../node/interfaces/display/problems.ts'
import { withConditions } from '../../../../node/interfaces/status/cluster-conditions.ts'
import { host, requestHost } from '../../../cli/top/fake-cluster.ts'

const HIGH = { load: 3 }
const FULL_BY_FLOWS = { own: { ...host(2).own!, overloadedForMs: 5_000 } }
const REFUSING = { refusing: true }

test.each<[name: string, queried: ClusterHostJson, other: ClusterHostJson, state: string, load: string]>([
  ['a high load in requests is no overload', requestHost(1), requestHost(2, {}, HIGH), 'alive', '3.00'],
  ['admission control is overload', requestHost(1), requestHost(2, REFUSING), 'overloaded (admission control)', '0.20'],
  [
    'a draining node is not overloaded',
    requestHost(1),
    requestHost(2, REFUSING, { draining: true }),
    'draining',
    '0.20',
  ],
  ['a high estimated load is no overload', requestHost(1), host(2, HIGH), 'alive', '~3.00'],
  [
    'a flow-counting node reports its own overload',
    requestHost(1),
    host(2, FULL_BY_FLOWS),
    'overloaded (by flows)',
    '~0.20',
  ],
  [
    'idle connections on a node that measures requests',
    host(1),
    host(2, { ...HIGH, measuresRequests: true, own: null }),
    'alive',
    '3.00',
  ],
])('%s', (_name, queried, other, state, load) => {
  const shown = withStates([queried, other])[1]!
  const column = HOST_COLUMNS.load
  expect([statesText(shown), column.text(shown), column.tone(shown)]).toEqual([state, load, undefined])
})

test('admission control is reported once for all nodes', () => {
  const hosts = [requestHost(1, REFUSING), requestHost(2, REFUSING)]
  expect(headline({ hosts, addresses: [], services: [] }).at(-1)!.text).toBe('overloaded: h1, h2 (admission control)')
  expect(problems(withConditions({ hosts, addresses: [], services: [] })).map(problemText)).toEqual([
    expect.stringMatching(/^h1, h2: admission control is refusing .*load\.refuseAboveMs$/u),
  ])
})

test('a mixed cluster names its load sources and the scale of the displayed load', () => {
  const byRequests = withStates([requestHost(1), host(2), host(3, { own: null }), host(4, { status: 'dead' })])
  expect(mixedSourcesText(byRequests, 'h1')).toMatch(/^requests on h1; flows on h2; other on h3\. h1 estimates/u)
  expect(loadSourceText(byRequests[1]!, 'flows')).toBe('in estimated requests (the node itself balances by flows)')
  const byFlows = withStates([host(1), requestHost(2)])
  expect(mixedSourcesText(byFlows, 'h1')).toMatch(/^flows on h1; requests on h2\. h1 counts flows/u)
  expect(loadSourceText(byFlows[1]!, 'requests')).toBe('by flows (the node itself balances by requests)')
  for (const make of [host, requestHost]) expect(mixedSourcesText(withStates([make(1), make(2)]), 'h1')).toBeUndefined()
})

test('short response times keep two significant digits', () => {
  expect([0.25, 4.24, 9.96, 2_300].map(responseTime)).toEqual(['0.25 ms', '4.2 ms', '10 ms', '2.3 s'])
})
