import { expect, it } from 'vitest'
import { isExcused, isUnreported, type FlowHistory, type Outage } from '../../../lab/invariants/outages.ts'

const FLOW: FlowHistory = { backend: 'h1', entry: undefined, startedMs: 0, receivedMs: 9_000, failedMs: 15_000 }

it.each<[string, Partial<FlowHistory>, Partial<Outage>, boolean]>([
  ['the backend host was down', {}, {}, true],
  ['the backend server was killed', {}, { what: 'server' }, true],
  ['the backend node was stopped', {}, { what: 'stop' }, true],
  ['the outage still lasts', { startedMs: 50_000, failedMs: 60_000 }, { toMs: undefined }, true],
  ['an idle connection fails long after the outage', { failedMs: 200_000 }, {}, true],
  ['another host was down', {}, { host: 'h2' }, false],
  ['the connection failed before the outage', { failedMs: 9_500 }, {}, false],
  ['the connection opened after the outage', { startedMs: 21_000, failedMs: 22_000 }, {}, false],
  ['the connection worked again after the outage', { receivedMs: 31_000, failedMs: 32_000 }, {}, false],
  ['the host of the node IP was down', { entry: 'h2' }, { host: 'h2' }, true],
  ['the node of the node IP was stopped', { entry: 'h2' }, { host: 'h2', what: 'stop' }, true],
  ['only the server on the entry node was killed', { entry: 'h2' }, { host: 'h2', what: 'server' }, false],
  ['a direct connection to a node IP outlives a stop', { entry: 'h1' }, { what: 'stop' }, false],
])('%s', (_title, flow, outage, excused) => {
  const outages: Outage[] = [{ host: 'h1', what: 'host', fromMs: 10_000, toMs: 20_000, ...outage }]
  expect(isExcused({ ...FLOW, ...flow }, outages)).toBe(excused)
})

it('a moved UDP session is excused only if its backend node had no daemon in time to report it', () => {
  expect([45_000, 21_000, 20_000].map((startedMs) => isUnreported(30_000, startedMs))).toEqual([true, true, false])
})
