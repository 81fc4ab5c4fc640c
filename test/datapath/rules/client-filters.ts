/** Tests access lists and bans. */
import { BlockList } from 'node:net'
import { expect, it } from 'vitest'
import { parseMac } from '../../../system/ip/bytes.ts'
import { formatIpv6 } from '../../../system/ip/ip-text.ts'
import type { SnapshotAccess } from '../../../datapath/snapshot.ts'
import { C, type Harness, P1, vip } from '../../../lab/harness/core-harness.ts'
import {
  familyInUse,
  ipipPacket,
  ipPacket,
  ipv6Of,
  pattern,
  tcpPacket,
  udpPacket,
} from '../../../lab/harness/packets.ts'
import { mulberry32 } from '../../../lab/load/load.ts'

/** Converts an IPv4 block to the address family in use. */
export function block(text: string): string {
  const [address, length] = text.split('/') as [string, string]
  return familyInUse() === 4 ? text : `${formatIpv6(ipv6Of(address))}/${96 + Number(length)}`
}

/** Gives all services of a harness one access list. */
export function restrict<Kind extends Harness>(h: Kind, access: SnapshotAccess, bans: string[] = []): Kind {
  h.change({ services: h.snapshot.services.map((service) => ({ ...service, access: 0 })), access: [access], bans })
  return h
}

/** Lets all further packets arrive on the WireGuard ingress device, which has the index of the kernel's test runs. */
export function throughWireguard<Kind extends Harness>(h: Kind): Kind {
  h.change({ wireguard: { ifindex: 5, mtu: 1_420, wgIngress: { ifindex: 1, mac: parseMac('02:00:00:00:00:77') } } })
  h.core.packet.isDecrypted = true
  return h
}

export function clientFilterRules(Kind: typeof Harness): void {
  const filtered = (access: SnapshotAccess, bans?: string[]) =>
    restrict(new Kind({ localLimit: Infinity }), access, bans)
  const everybody = () => (familyInUse() === 4 ? '0.0.0.0/0' : '::/0')
  const otherFamily = () => (familyInUse() === 6 ? '0.0.0.0/0' : '::/0')

  it('deny overrides allow, and a ban overrides both', () => {
    const deny = [block('10.9.0.8/30'), block('10.9.0.9/32')]
    const h = filtered({ allow: [block('10.9.0.0/24')], deny }, [block('10.9.0.11/32'), block('10.9.0.20/32')])
    const verdicts = {
      '10.8.255.255': 'drop denied',
      '10.9.0.0': 'local',
      '10.9.0.7': 'local',
      '10.9.0.8': 'drop denied',
      '10.9.0.10': 'drop denied',
      '10.9.0.11': 'drop banned',
      '10.9.0.12': 'local',
      '10.9.0.20': 'drop banned',
      '10.9.0.255': 'local',
      '10.9.1.0': 'drop denied',
    }
    for (const [source, verdict] of Object.entries(verdicts)) {
      const packets = [tcpPacket({ source }), udpPacket({ source, payload: new Uint8Array(20) })]
      expect(
        packets.map((packet) => h.send(packet)),
        source,
      ).toEqual([verdict, verdict])
    }
  })

  it('random blocks of every length match the same clients as in Node.js', () => {
    const random = mulberry32(familyInUse())
    const type = familyInUse() === 4 ? 'ipv4' : 'ipv6'
    // Few distinct bytes make blocks nest, touch and end at a carry.
    const byte = () => [0, 1, 127, 128, 254, 255][Math.floor(random() * 6)]!
    const address = () => `${[9, 10, 255][Math.floor(random() * 3)]}.${byte()}.${byte()}.${byte() & 254}`
    const h = new Kind({ localLimit: Infinity, hashTable: new Uint16Array(0) })
    for (let shortest = 1; shortest <= 32; shortest += 3) {
      const length = () => shortest + Math.floor(random() * (33 - shortest))
      const blocks = (count: number) => Array.from({ length: count }, () => block(`${address()}/${length()}`))
      const access = { allow: blocks(5 * shortest), deny: blocks(shortest) }
      const [allow, deny] = [access.allow, access.deny].map((texts) => {
        const list = new BlockList()
        for (const [first, bits] of texts.map((text) => text.split('/'))) list.addSubnet(first!, Number(bits), type)
        return list
      })
      restrict(h, access)
      for (const source of Array.from({ length: 40 }, address)) {
        const client = block(`${source}/32`).split('/')[0]!
        const isAllowed = allow!.check(client, type) && !deny!.check(client, type)
        expect(h.send(tcpPacket({ source })), source).toBe(isAllowed ? 'local' : 'drop denied')
      }
    }
  })

  it('a block of length 0 covers one address family', () => {
    const verdicts = [
      { allow: [everybody()] },
      { deny: [otherFamily()] },
      { deny: [everybody()] },
      { allow: [otherFamily()] },
      { allow: [] },
    ].map((access) => filtered(access).send(tcpPacket()))
    expect(verdicts).toEqual(['local', 'local', 'drop denied', 'drop denied', 'drop denied'])
  })

  it('an access list affects only its services, and a ban only service ports', () => {
    const h = filtered({ allow: [] })
    h.change({ services: [...h.snapshot.services, { protocol: 6, port: 443, table: 0 }] })
    const at = () => [443, 22].map((destinationPort) => h.send(tcpPacket({ destinationPort })))
    expect(at()).toEqual(['local', 'local'])
    h.change({ bans: [everybody()] })
    expect(at()).toEqual(['drop banned', 'local'])
  })

  it.each([
    ['an excluded client', '10.9.0.9', 'drop denied'],
    ['a banned client', '10.9.0.2', 'drop banned'],
    ['an admitted client', '10.9.0.1', 'local'],
    ["a client with a node's address", '10.9.0.8', 'drop denied'],
    ["a client with the sending peer's address", '10.1.0.2', 'drop denied'],
  ])('a backend node checks the redirected packets of %s', (_name, source, verdict) => {
    const h = filtered({ allow: [block('10.9.0.0/30')] }, [block('10.9.0.2/32')])
    h.change({ nodeSources: [block('10.9.0.8/32')] })
    const packets = (sourcePort: number) => [
      tcpPacket({ source, sourcePort }),
      udpPacket({ source, sourcePort, payload: pattern(20) }),
      udpPacket({ source, sourcePort, payload: pattern(56), dontFragment: false, moreFragments: true }),
    ]
    for (const packet of packets(1)) expect(h.send(packet, { fromMember: true })).toBe(verdict)
    for (const packet of packets(2)) expect(h.send(ipipPacket({}, packet))).toBe(verdict)
  })

  it('only the clients on the nodes are exempt from a list, and only through WireGuard', () => {
    const h = throughWireguard(filtered({ allow: [] }))
    h.change({ nodeSources: [block('10.9.0.8/32')] })
    const verdicts = (source: string) =>
      [tcpPacket({ source }), udpPacket({ source, payload: pattern(20) })].map((one) => h.send(ipipPacket({}, one)))
    expect(verdicts('10.9.0.8')).toEqual(['local', 'local'])
    expect(verdicts('10.9.0.9')).toEqual(['drop denied', 'drop denied'])
  })

  it("an entry node applies an access list to a node's address", () => {
    const h = filtered({ allow: [] })
    h.change({ nodeSources: [block('10.9.0.9/32')] })
    expect(h.send(tcpPacket())).toBe('drop denied')
  })

  it('a new list on a backend node stops a UDP flow at once, and lets a connection continue', () => {
    const h = new Kind({ localLimit: Infinity })
    const send = (packet: Uint8Array) => h.send(ipipPacket({}, packet))
    const packets = [tcpPacket({ flags: 'A', sequence: 1_001 }), udpPacket({ payload: new Uint8Array(20) })]
    for (const packet of [tcpPacket(), ...packets, ...packets]) expect(send(packet)).toBe('local')
    restrict(h, { allow: [] })
    expect(packets.map(send)).toEqual(['local', 'drop denied'])
  })

  it('a ban stops a UDP flow at once, and lets a connection continue', () => {
    const h = new Kind({ localLimit: Infinity })
    const packets = [tcpPacket({ flags: 'A', sequence: 1_001 }), udpPacket({ payload: new Uint8Array(20) })]
    for (const packet of [tcpPacket(), ...packets, ...packets]) expect(h.send(packet)).toBe('local')
    h.change({ bans: [block('10.9.0.9/32')] })
    expect([...packets, tcpPacket()].map((packet) => h.send(packet))).toEqual(['local', 'drop banned', 'drop banned'])
  })

  it('IP options, fragments and short packets do not get past them', () => {
    const h = filtered({ allow: [] })
    const fragment = { dontFragment: false, id: 7 }
    expect(h.send(tcpPacket({ options: new Uint8Array(4).fill(1) }))).toBe('drop denied')
    expect(h.send(udpPacket({ payload: new Uint8Array(0) }))).toBe('drop denied')
    expect(h.send(udpPacket({ ...fragment, moreFragments: true, payload: pattern(56) }))).toBe('drop denied')
    expect(h.send(ipPacket({ ...fragment, protocol: 17, fragmentOffset: 64 }, pattern(8)))).toMatch(/^(drop|wait)/)
  })

  if (familyInUse() === 6)
    it('a long chain of extension headers does not get past them', () => {
      const chain = Array.from({ length: 9 }, (_, i) => [i < 8 ? 60 : 6, 0, 1, 4, 0, 0, 0, 0]).flat()
      const packet = ipPacket({ protocol: 60 }, Uint8Array.from([...chain, ...tcpPacket().subarray(40)]))
      const h = filtered({ allow: [] })
      for (const fromMember of [false, true]) expect(h.send(packet, { fromMember })).toBe('drop denied')
      // The eBPF programs apply the filters before they punt a tunneled packet. The core validates the packet first.
      expect(h.send(ipipPacket({}, packet))).toBe(Kind.isAlone ? 'drop ipip-inner-protocol' : 'drop denied')
    })

  if (familyInUse() === 4)
    it("a trace exempts a peer's own datagrams only if they take WireGuard", () => {
      const h = throughWireguard(filtered({ allow: [] }))
      const flow = { clientAddress: h.clientNumber('10.2.0.1'), clientPort: 1, vip: vip(P1).address, servicePort: 53 }
      const verdict = () => h.core.trace({ ...flow, protocol: 17 }, h.nowMs).packetFromMember.verdict
      expect(verdict()).toBe('drop')
      h.changeMember(C, { encrypted: true })
      expect(verdict()).toBe('local')
    })

  it('a trace names the list that drops a client', () => {
    const h = filtered({ allow: [] }, [block('10.9.0.1/32')])
    const reasons = ['10.9.0.1', '10.9.0.2'].map((client) => {
      const flow = { clientAddress: h.clientNumber(client), clientPort: 1, vip: vip(P1).address, servicePort: 80 }
      return h.core.trace({ ...flow, protocol: 6 }, h.nowMs).opening
    })
    expect(reasons).toEqual(['banned', 'denied'].map((reason) => ({ verdict: 'drop', reason })))
  })
}
