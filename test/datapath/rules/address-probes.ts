/** Tests that address probes reach the local stack, and never count as clients. */
import { describe, expect, it } from 'vitest'
import { readDatapathState } from '../../../datapath/counters.ts'
import {
  ADDRESS_PROBE_SEQUENCE,
  ARRIVAL_FIRST_PORT,
  ARRIVAL_PORTS,
} from '../../../datapath/packet/probes-layout.generated.ts'
import { ANSWER_UNKNOWN, compareAnswers, ownerAnswer, probeToken } from '../../../datapath/rules/owner-answer.ts'
import type { SnapshotTable } from '../../../datapath/snapshot.ts'
import { type Harness, P1, P2, tableOf, vip } from '../../../lab/harness/core-harness.ts'
import { ipipPacket, type TcpFields, tcpPacket } from '../../../lab/harness/packets.ts'
import { block, restrict } from './client-filters.ts'

const syn = (fields: TcpFields = {}) =>
  tcpPacket({ source: '10.9.0.9', sourcePort: ARRIVAL_FIRST_PORT, sequence: ADDRESS_PROBE_SEQUENCE, ...fields })
const ownerProbe = (fields: TcpFields = {}) => syn({ ttl: 254, acknowledgement: probeToken('b'), ...fields })
const reset = () => syn({ flags: 'R', sequence: ADDRESS_PROBE_SEQUENCE + 1 })

function answer(h: Harness, token: number, fields: TcpFields = {}): number {
  expect(h.send(ownerProbe({ acknowledgement: token, ...fields }))).toBe('probe')
  const { routing, packet } = h.core
  return routing.answerTo(packet.acknowledgement, packet.destination)
}

function expectOnlyProbes(h: Harness, count: number): void {
  expect([h.count('probesReceived'), h.core.flows.entries]).toEqual([count, 0])
  expect(readDatapathState(h.shared).counters).toMatchObject({
    flowsLocal: 0,
    flowsRedirected: 0,
    flowsReceived: 0,
    packetsLocal: 0,
    packetsDropped: 0,
    events: { orphansLocal: 0, passedUnknown: 0 },
  })
}

export function addressProbeRules(Kind: typeof Harness): void {
  describe.each([false, true])("a probe (from a peer's MAC: %s)", (fromMember) => {
    it.each<Partial<SnapshotTable>>([{}, { affinity: true }, { stateless: true }])('stays local with %o', (table) => {
      const h = new Kind(table)
      expect([h.send(syn(), { fromMember }), h.send(reset(), { fromMember })]).toEqual(['local', 'local'])
      expectOnlyProbes(h, 2)
    })

    it('is refused if the service does not run here', () => {
      const h = new Kind({ isRemote: true })
      expect(h.send(syn(), { fromMember })).toBe('refused')
      expectOnlyProbes(h, 1)
    })
  })

  it.each<[string, (blocks: string[]) => [Harness, Uint8Array]]>([
    ['an access list', (deny) => [restrict(new Kind(), { deny }), syn()]],
    ['a ban', (bans) => [restrict(new Kind(), {}, bans), syn()]],
    [
      'a tunnel to a node without the service',
      () => [new Kind({ isRemote: true }), ipipPacket({ source: '10.2.0.1' }, syn())],
    ],
  ])('a probe is dropped at %s', (_name, make) => {
    const [h, packet] = make([block('10.9.0.0/24')])
    expect(h.send(packet)).toMatch(/^drop/u)
    expectOnlyProbes(h, 1)
  })

  it.each<[string, TcpFields, boolean, RegExp]>([
    ['is answered by the owner', {}, true, /^probe$/u],
    ['is answered at a port without a service', { destinationPort: 9 }, true, /^probe$/u],
    ['is not answered by another node', { destination: P2 }, true, /^drop/u],
    ['is not answered after the lease', {}, false, /^drop/u],
    ['whose token has been cleared is not answered', { acknowledgement: 0 }, true, /^drop/u],
    ['from beyond the next router is an address probe', { ttl: 253 }, true, /^local$/u],
  ])('an owner probe %s', (_name, fields, leaseFresh, verdict) => {
    const h = new Kind()
    h.core.leaseFresh = leaseFresh
    expect(h.send(ownerProbe(fields))).toMatch(verdict)
  })

  it.each<[string, (blocks: string[]) => Harness]>([
    ['denied', (deny) => restrict(new Kind(), { deny })],
    ['banned', (bans) => restrict(new Kind(), {}, bans)],
  ])('an owner probe of a %s host is answered only at a port without a service, and without counts', (_who, make) => {
    const h = make([block('10.9.0.0/24')])
    h.core.leaseFresh = true
    expect(h.send(ownerProbe())).toMatch(/^drop/u)
    expect(answer(h, probeToken('no member'), { destinationPort: 9 })).toBe(ANSWER_UNKNOWN)
  })

  it.each<[string, string, Partial<SnapshotTable>, string]>([
    ['the owner', 'a', {}, 'here'],
    ['a peer', 'b', {}, 'serves'],
    ["a peer whose node IP ends like the owner's", 'c', {}, 'serves'],
    ['a peer that serves more', 'c', { isDown: true }, 'serves-less'],
    ['an unknown node that serves more', 'd', { isDown: true }, 'serves'],
  ])('the answer to the owner probe of %s', (_who, id, table, result) => {
    const h = new Kind(table)
    h.core.leaseFresh = true
    const own = ownerAnswer(h.snapshot.services, [tableOf()], vip(P1).address)
    expect(compareAnswers(answer(h, probeToken(id)), own)).toBe(result)
  })

  it.each<[string, TcpFields]>([
    ['a lower port', { sourcePort: ARRIVAL_FIRST_PORT - 1 }],
    ['a higher port', { sourcePort: ARRIVAL_FIRST_PORT + ARRIVAL_PORTS }],
    ["the RST's sequence number", { sequence: ADDRESS_PROBE_SEQUENCE + 1 }],
    ['data', { payload: new Uint8Array(1) }],
  ])('a SYN with %s is a client, and gets the first ring slot after a probe', (_name, fields) => {
    const h = new Kind()
    expect([h.send(syn()), h.send(syn(fields))]).toEqual(['local', 'mac b'])
  })
}
