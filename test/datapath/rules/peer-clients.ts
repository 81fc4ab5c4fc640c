/** Tests the rules for clients that run on a peer's host, or have it as their gateway (docs/design/packets.md). */
import { describe, expect, it } from 'vitest'
import { ADDRESS_PROBE_SEQUENCE, ARRIVAL_FIRST_PORT } from '../../../datapath/packet/probes-layout.generated.ts'
import { COUNTED_MS, OPEN_MAX, PAUSE_MS } from '../../../datapath/rules/peer-web-clients.ts'
import type { Snapshot, SnapshotTable } from '../../../datapath/snapshot.ts'
import { B, C, type Harness, SELF, tableOf, vip } from '../../../lab/harness/core-harness.ts'
import { familyInUse, ipipPacket, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { throughWireguard } from './client-filters.ts'

const [OWN, ALIAS, HOST_B, ALIAS_OF_B] = ['10.1.0.1', '250.1.0.1', '10.1.0.2', '250.1.0.2']
const BEHIND = { isBehindPeer: true }
const ACK = { flags: 'A', sequence: 1_001 }
const only = (member: number) => ({ ring: Uint16Array.of(member), hashTable: Uint16Array.of(member) })

export function peerClientRules(Kind: typeof Harness): void {
  function withNodeIps(table: Partial<SnapshotTable>): Harness {
    const h = new Kind(table)
    const common = { role: 'other', flowMisses: { do: 'local' } } as const
    const own = { ...vip(ALIAS), ...common, isRouted: true, own: vip(OWN) } as const
    h.change({ addresses: [...h.snapshot.addresses, own, { ...vip(ALIAS_OF_B), ...common, entryNode: B }] })
    return h
  }

  describe.each([
    ["a program on a peer's host, at a VIP", { source: HOST_B }],
    ['a client that a peer routes, at a VIP', {}],
    ['a client that a peer routes, at the node IP', { destination: OWN }],
  ])('%s', (_name, ends) => {
    const open = (h: Harness, options = BEHIND) =>
      [tcpPacket(ends), tcpPacket({ ...ends, ...ACK }), udpPacket(ends)].map((one) => h.send(one, options))
    const resume = (h: Harness) => [tcpPacket({ ...ends, ...ACK }), udpPacket(ends)].map((one) => h.send(one, BEHIND))

    it.each<[string, Partial<SnapshotTable>, string]>([
      ['stays on an eligible node', {}, 'local'],
      ['stays on an eligible node with policy hash', { stateless: true }, 'local'],
      ['leaves a standby', { isRemote: true }, 'ipip c'],
      ['leaves a node without a server', { refusing: Uint16Array.of(SELF) }, 'ipip c'],
    ])('%s, and keeps its node', (_title, table, verdict) => {
      const h = withNodeIps({ ...only(C), ...table })
      expect(open(h)).toEqual([verdict, verdict, verdict])
      h.change({ tables: [tableOf(only(C))] })
      expect(resume(h)).toEqual([verdict, verdict])
    })

    it.each([
      [{}, 'local'],
      [{ placesAllLocalClients: true }, 'ipip c'],
    ] as const)('leaves a drained node only with the key localClients: %o', (key, verdict) => {
      const h = withNodeIps({ ...only(C), sendsLocalClients: true })
      h.change(key)
      expect(open(h)).toEqual([verdict, verdict, verdict])
    })

    it('keeps the flows from before the peer joined', () => {
      const h = withNodeIps(only(C))
      open(h, { isBehindPeer: false })
      expect(resume(h)).toEqual(['ipip c', 'ipip c'])
    })
  })

  it('only a TTL above the cap of forwarded packets makes a frame a client’s, so nothing loops', () => {
    const h = new Kind({ ...only(B), isRemote: true })
    expect([4, 5].map((ttl) => h.send(tcpPacket({ ttl }), BEHIND))).toEqual(['drop not-backend', 'mac b'])
  })

  it("a backend node accepts a peer's address as the client, from any entry node", () => {
    const h = new Kind()
    for (const packet of [tcpPacket({ source: HOST_B }), udpPacket({ source: HOST_B })])
      expect(h.send(ipipPacket({ source: '10.2.0.1' }, packet))).toBe('local')
  })

  describe('a peer that names the node IP', () => {
    const ends = { source: HOST_B, destination: OWN }

    it.each<[string, Partial<SnapshotTable>, boolean, string]>([
      ['reaches a drained node', { ...only(C), sendsLocalClients: true }, true, 'local'],
      ['reaches a node without a server', { ...only(C), refusing: Uint16Array.of(SELF) }, true, 'local'],
      ['reaches a third node before its own', { isRemote: true }, true, 'ipip c'],
      ['is redirected back if only it can serve', { ...only(B), isRemote: true }, true, 'ipip b'],
      ['is redirected back with affinity', { ...only(B), isRemote: true, affinity: true }, true, 'ipip b'],
      ['is refused if it cannot take the connection back', { ...only(B), isRemote: true }, false, 'refused'],
    ])('%s', (_title, table, hasHook, verdict) => {
      const h = withNodeIps(table)
      h.change({ placesAllLocalClients: true })
      if (hasHook) h.changeMember(B, { hasLoopbackHook: true })
      expect(h.send(tcpPacket(ends), BEHIND)).toBe(verdict)
      expect(h.send(udpPacket(ends), BEHIND)).toBe(hasHook && verdict !== 'ipip b' ? verdict : 'drop no-backend')
    })

    it('gets its datagrams back through WireGuard', () => {
      const h = throughWireguard(withNodeIps({ ...only(B), isRemote: true }))
      h.changeMember(B, { hasLoopbackHook: true, encrypted: true, mode: 'ipip' })
      expect(h.send(udpPacket(ends), BEHIND)).toMatch(/^ipip /u)
    })
  })

  describe('a peer that names the node IP at a web port', () => {
    const ends = { source: HOST_B, destination: OWN }
    const DRAINED = { localLimit: 0, sendsLocalClients: true } as const
    const DOWN = { ...DRAINED, refusing: Uint16Array.of(SELF) }
    const BOTH = { ring: Uint16Array.of(B, C), hashTable: Uint16Array.of(B, C) }

    function withWeb(table: Partial<SnapshotTable>, change: Partial<Snapshot> = {}): Harness {
      const h = withNodeIps(table)
      const services = [80, 6379].map((port) => ({ protocol: 6 as const, port, table: 0 }))
      h.change({ services: [{ ...services[0]!, isWeb: true }, services[1]!], ...change })
      h.changeMember(B, { hasLoopbackHook: true })
      return h
    }
    const connect = (h: Harness, sourcePort: number) =>
      [{}, ACK].map((segment) => h.send(tcpPacket({ ...ends, sourcePort, ...segment }), BEHIND)).join()

    it.each<[string, Partial<SnapshotTable>, Partial<Snapshot>, string]>([
      ['reaches a drained or unhealthy node', { ...only(C), ...DRAINED }, {}, 'local'],
      ['leaves a node without a server', { ...only(C), ...DOWN }, {}, 'ipip c'],
      ['leaves a node that deploys', { ...only(C), ...DRAINED }, { isDeploying: true }, 'ipip c'],
      ['reaches a node that deploys another service', only(C), { isDeploying: true }, 'local'],
      ['goes to a third node before its own', { ...BOTH, ...DOWN }, {}, 'ipip c'],
      ['is redirected back if only its own node can serve', { ...only(B), ...DOWN }, {}, 'ipip b'],
      ['stays if no node can serve', { ...only(SELF), ...DOWN }, {}, 'local'],
    ])('%s, and keeps its node', (_title, table, change, verdict) => {
      const h = withWeb(table, change)
      for (const port of [1_024, 1_025]) expect(connect(h, port)).toBe(`${verdict},${verdict}`)
      expect(h.send(tcpPacket({ ...ends, destinationPort: 6379 }), BEHIND)).toBe('local')
      h.change({ tables: [tableOf(only(C))] })
      expect(h.send(tcpPacket({ ...ends, sourcePort: 1_024, ...ACK }), BEHIND)).toBe(verdict)
      expect(connect(h, 1_026)).toBe('local,local')
    })

    it('stays if its own node is the only other one, and cannot take the connection back', () => {
      const h = withNodeIps({ ...only(B), ...DRAINED })
      h.change({ services: [{ protocol: 6, port: 80, table: 0, isWeb: true }], isDeploying: true })
      expect(connect(h, 1_024)).toBe('local,local')
    })

    it.each([
      ['still runs', DRAINED, 'local'],
      ['is down', DOWN, 'ipip b'],
    ])('that its own node does not answer, while the named server %s', (_title, table, verdict) => {
      const h = withWeb({ ...only(B), ...table }, { isDeploying: true })
      expect(h.send(tcpPacket({ ...ends, sourcePort: 1_024 }), BEHIND)).toBe('ipip b')
      h.nowMs += 1_000
      expect(connect(h, 1_024)).toBe(`${verdict},${verdict}`)
    })

    it('stays if it is an address probe', () => {
      const probe = { sourcePort: ARRIVAL_FIRST_PORT, sequence: ADDRESS_PROBE_SEQUENCE }
      expect(withWeb({ ...only(C), ...DOWN }).send(tcpPacket({ ...ends, ...probe }), BEHIND)).toBe('local')
    })

    it('is subject to the access list', () => {
      const services = [{ protocol: 6, port: 80, table: 0, isWeb: true, access: 0 } as const]
      const h = withWeb({ ...only(C), ...DOWN }, { services, access: [{ allow: [] }] })
      expect(h.send(tcpPacket(ends), BEHIND)).toBe('drop denied')
    })

    it('has a limit of open connections, which ends a proxy loop', () => {
      const h = withWeb({ ...only(C), ...DOWN })
      for (let i = 0; i < OPEN_MAX; i++) expect(connect(h, 2_000 + i)).toBe('ipip c,ipip c')
      expect(connect(h, 3_000)).toBe('local,local')
      h.send(tcpPacket({ ...ends, sourcePort: 2_000, ...ACK, flags: 'FA' }), BEHIND)
      expect(connect(h, 3_001), 'a retry').toBe('local,local')
      h.nowMs += PAUSE_MS
      expect([3_002, 3_003].map((port) => connect(h, port))).toEqual(['ipip c,ipip c', 'local,local'])
      h.nowMs += COUNTED_MS
      expect(connect(h, 3_004), 'beside an idle pool').toBe('ipip c,ipip c')
    })
  })

  if (familyInUse() === 4) {
    it("a node accepts its own IP as the client only at a peer's alias address, and only with the hook on lo", () => {
      const h = withNodeIps({})
      const send = (destination: string) =>
        h.send(ipipPacket({ source: HOST_B }, tcpPacket({ source: OWN, destination })))
      const DROPPED = 'drop ipip-inner-source'
      expect(send(ALIAS_OF_B)).toBe(DROPPED)
      h.changeMember(SELF, { hasLoopbackHook: true })
      expect([ALIAS_OF_B, ALIAS, '10.1.0.101'].map(send)).toEqual(['local', DROPPED, DROPPED])
    })
  }

  it('a node accepts a datagram from its own IP only through WireGuard', () => {
    const h = withNodeIps({})
    h.changeMember(SELF, { hasLoopbackHook: true })
    const packet = () => ipipPacket({ source: HOST_B }, udpPacket({ source: OWN, destination: ALIAS_OF_B }))
    expect(h.send(packet())).toBe('drop ipip-inner-source')
    expect(throughWireguard(h).send(packet())).toBe('local')
  })

  it('a starting node lets a client retransmit until it knows the healthy nodes', () => {
    const h = new Kind({ ring: Uint16Array.of(), hashTable: Uint16Array.of(), isRemote: true })
    expect(h.send(tcpPacket({}))).toBe('refused')
    h.change({ isLearning: true })
    expect(h.send(tcpPacket({}))).toBe('drop no-backend')
    h.change({ tables: [tableOf({ ...only(C), isRemote: true })] })
    expect(h.send(tcpPacket({}))).toBe('ipip c')
  })
}
