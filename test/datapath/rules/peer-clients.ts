/** Tests the rules for clients that run on a peer's host, or have it as their gateway (docs/design/packets.md). */
import { describe, expect, it } from 'vitest'
import type { SnapshotTable } from '../../../datapath/snapshot.ts'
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
