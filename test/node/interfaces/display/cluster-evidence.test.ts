/** Whose reports about the clients' path count, and how the status and the doctor show them. */
import { expect, test } from 'vitest'
import { renderStatus } from '../../../../cli/commands/status.ts'
import type { Condition } from '../../../../node/base/conditions/condition.ts'
import type { ClusterJson } from '../../../../node/base/schema/cluster-api.ts'
import type { EvidenceJson, VerdictJson } from '../../../../node/base/schema/evidence-api.ts'
import { readClusterQueryResponse } from '../../../../node/interfaces/cluster-query/messages.ts'
import { hostJson } from '../../../../node/interfaces/cluster-query/responder.ts'
import { clusterEvidence, verdictsOf } from '../../../../node/interfaces/display/cluster-evidence.ts'
import { headline } from '../../../../node/interfaces/display/headline.ts'
import { notes, problems } from '../../../../node/interfaces/display/problems.ts'
import { serviceCountsText, stateText } from '../../../../node/interfaces/display/service-texts.ts'
import { serviceStatuses } from '../../../../node/interfaces/display/services.ts'
import { clientFindings } from '../../../../node/interfaces/doctor/client-findings.ts'
import { withConditions } from '../../../../node/interfaces/status/cluster-conditions.ts'
import { reported } from '../../base/conditions.ts'
import { A } from '../../state/services/fixtures.ts'
import { status } from '../api/control-fixtures.ts'
import { clusterWith, manyServices } from './service-clusters.ts'

const ANSWERING: VerdictJson = { state: 'answering', why: 'clients get answers' }
const FAILING: Condition = { code: 'address-failing', subject: A, text: 'lost' }
const SILENT: Condition = { ...FAILING, code: 'address-silent' }
const BLOCKED: Condition = { code: 'service-blocked', subject: 's0', text: 'blocked', related: { address: [A] } }
const HUNG: Condition = { code: 'service-unanswered', subject: 's0', text: 'hangs' }

function evidenceOf(verdict: (at: number) => VerdictJson, length = 1): EvidenceJson {
  const services = Array.from({ length }, (_, at) => ({ service: `s${at}`, ...verdict(at) }))
  return { addresses: [{ address: A, ...verdict(0) }], services }
}
const ALL_ANSWER = evidenceOf(() => ANSWERING)

/** h1 is the queried node, and h2 owns the VIP. */
function clusterOf(conditions: Record<string, Condition>, evidence = [ALL_ANSWER]): ClusterJson {
  const cluster = clusterWith(manyServices(evidence[0]!.services.length), [{}, {}, {}, {}], [A])
  cluster.addresses[0]!.announcer = 'h2'
  for (const [at, host] of cluster.hosts.entries()) {
    const one = conditions[host.name]
    const own = status({
      services: [],
      conditions: one ? reported(one) : [],
      ...(evidence[at] && { evidence: evidence[at] }),
    })
    host.own = readClusterQueryResponse(
      'host',
      Buffer.from(JSON.stringify(hostJson(own, [], { packets: 0, lastEvent: 0 }))),
    )!
  }
  return withConditions(cluster)
}

test.each<[name: string, conditions: Record<string, Condition>, isConfirmed: boolean, by: string]>([
  ['the queried node', { h1: FAILING }, true, 'h1'],
  ['the entry node', { h2: FAILING }, true, 'h2'],
  ['two peers', { h3: FAILING, h4: { ...FAILING, text: 'gone' } }, true, 'h3'],
  ['one other peer', { h3: FAILING }, false, 'h3'],
  ['the entry node, about a service', { h2: BLOCKED }, true, 'h2'],
  ['one other peer, about a service', { h3: BLOCKED }, false, 'h3'],
  ['a peer that names no address', { h3: { ...BLOCKED, related: { address: [] } } }, false, 'h3'],
  ['a peer, about its own server', { h3: HUNG }, true, 'h3'],
  ['the new owner of a silent address', { h2: SILENT }, false, 'h2'],
])('an outage reported by %s', (_name, conditions, isConfirmed, by) => {
  const cluster = clusterOf(conditions)
  const tone = isConfirmed ? 'bad' : 'warning'
  expect(headline(cluster)).toMatchObject([{ tone }])
  expect(problems(cluster)).toMatchObject([{ tone, who: [by] }])
  expect(notes(cluster.conditions)).toEqual([])
  expect(verdictsOf(clusterEvidence(cluster).evidence!)).toContainEqual(
    expect.objectContaining({ subject: conditions[by]!.subject, state: isConfirmed ? 'failing' : 'unverified' }),
  )
  const service = serviceStatuses(cluster)[0]!
  expect(service.state).toBe('up')
  expect(stateText(service)).toContain(isConfirmed ? 'not answering' : 'may not answer')
  expect(clientFindings(ALL_ANSWER, cluster).map((one) => one.status)).toEqual([
    'ok',
    isConfirmed ? 'problem' : 'warning',
  ])
})

test('an unconfirmed cause does not hide a confirmed outage', () => {
  expect(problems(clusterOf({ h1: FAILING, h3: BLOCKED })).map(({ code }) => code)).toEqual([
    'address-failing',
    'service-blocked',
  ])
})

test("a node's own status does not call the service plainly healthy", () => {
  const { hosts, services } = clusterOf({})
  const own = status({
    services: hosts[0]!.services.map((one) => ({ ...one, checked: true })),
    serviceSettings: services,
    conditions: reported(BLOCKED),
  })
  expect(renderStatus(own, (_tone, text) => text)).toContain(`s0 healthy, but not answering at ${A}`)
})

test('what no node has verified is one note, and a peer with other services verifies none', () => {
  const because = (why: string) => evidenceOf(() => ({ state: 'unverified', why }))
  const other = { addresses: [], services: [{ service: 'other', ...ANSWERING }] }
  const own = because('this node has not probed it')
  const cluster = clusterOf({}, [own, because('no reply'), other])
  expect(notes(cluster.conditions)).toEqual([`${A}, s0 unverified: h2 reports: no reply`])
  expect([headline(cluster)[0]!.text, problems(cluster)]).toEqual(['all 4 nodes serving', []])
  expect(clientFindings(own, cluster)).toMatchObject([{ status: 'ok', unverified: true }])
})

test('the verdicts of 1,024 services are small, and need confirmation like conditions', () => {
  const bad = evidenceOf((at) => ({ state: at < 24 ? 'unverified' : 'failing', why: `reason ${at}` }), 1_024)
  const good = evidenceOf(() => ANSWERING, 1_024)
  const cluster = clusterOf({}, [good, bad, bad])
  expect(JSON.stringify(cluster.hosts[1]!.own!.evidence).length).toBeLessThan(2_048)
  expect(serviceCountsText(serviceStatuses(cluster))).toBe('1024 services: 1000 not answering, 24 up')
  expect(clusterEvidence(clusterOf({}, [good, bad])).evidence!.services[999]!.state).toBe('unverified')
})
