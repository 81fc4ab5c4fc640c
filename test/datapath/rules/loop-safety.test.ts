/**
 * Tests that packets never loop between nodes, however inconsistent their cluster state is. Cores with unrelated
 * snapshots are connected by a simulated network.
 */
import { describe, expect, it } from 'vitest'
import { sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { decrementTtl } from '../../../datapath/packet/checksum.ts'
import { writeOuterHeader } from '../../../datapath/packet/ipip.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import { sipKey } from '../../../system/siphash.ts'
import {
  type Snapshot,
  type SnapshotMember,
  type SnapshotTable,
  OUTER_HEADER_BYTES,
} from '../../../datapath/snapshot.ts'
import { mulberry32 } from '../../../lab/load/load.ts'
import { member, P1, P2, B, Harness } from '../../../lab/harness/core-harness.ts'
import { icmpError, ipPacket, pattern, tcpPacket, udpPacket } from '../../../lab/harness/packets.ts'
import { FORWARDS_MAX, consumeHop } from '../../../datapath/rules/loop-guard.ts'
import * as core from '../../../datapath/rules/core.ts'

/** Lower 32 bits of the MAC of the router through which clients come. */
const ROUTER = 0xfefe_fefe
const HEADROOM = 64

class Dice {
  readonly #random: () => number
  constructor(seed: number) {
    this.#random = mulberry32(seed)
  }
  below(n: number): number {
    return Math.floor(this.#random() * n)
  }
  chance(p: number): boolean {
    return this.#random() < p
  }
  one<T>(items: readonly T[]): T {
    return items[this.below(items.length)]!
  }
}

const macOf = (host: number): Uint8Array => Uint8Array.from([2, 0, 0, 0, 0, 10 + host])
const addressOf = (host: number): number => parseIpv4(`10.1.0.${host + 1}`)

interface Knowledge {
  /** Probability that a host has a member in its view; `mac`: and knows the MAC from which it sends. */
  member: number
  mac: number
}

class Cluster {
  readonly dice: Dice
  readonly hosts: core.ForwardingCore[]
  readonly #knows: Knowledge
  nowMs = 1_000
  #version = 0

  constructor(seed: number, hosts: number, knows: Knowledge) {
    this.dice = new Dice(seed)
    this.#knows = knows
    this.hosts = Array.from(
      { length: hosts },
      (_, host) =>
        new core.ForwardingCore({
          flowTableEntries: 16,
          key: sipKey(new Uint8Array(16).fill(7)),
          ownAddresses: [addressOf(host)],
          shared: sharedCounters(sharedCountersBuffer()),
        }),
    )
  }

  /** Gives every host a view of its own, which owes nothing to the others'. */
  confuse(): void {
    for (const host of this.hosts.keys()) this.hosts[host]!.publish(this.#snapshot(host), this.nowMs)
  }

  #snapshot(self: number): Snapshot {
    const { dice } = this
    const indices = [...this.hosts.keys()]
    const members = indices.map((other): SnapshotMember | undefined => {
      if (other === self) return member('self', formatIpv4(addressOf(self)), { mode: 'self' })
      if (!dice.chance(this.#knows.member)) return undefined
      return member(`m${other}`, formatIpv4(addressOf(other)), {
        generation: 1 + dice.below(2),
        eligible: dice.chance(0.8),
        existing: dice.one(['forward', 'forward', 'hold', 'reset']),
        mode: dice.one(['mac', 'mac', 'ipip']),
        mac: macOf(other),
        macs: dice.chance(this.#knows.mac) ? [macOf(other)] : [],
      })
    })
    const slots = (count: number): Uint16Array => Uint16Array.from({ length: count }, () => dice.one(indices))
    const table = (): SnapshotTable => ({
      localLimit: dice.one([0, 0, 1, 3, Infinity]),
      ring: slots(dice.below(5)),
      stateless: dice.chance(0.4),
      hashTable: slots(dice.below(7)),
    })
    const flowMisses = () => dice.one([{ do: 'local' }, { do: 'hold' }, { do: 'ask' }] as const)
    return {
      version: ++this.#version,
      self,
      members,
      addresses: [P1, P2].map((address) => ({
        address: parseIpv4(address),
        role: dice.one(['announcer', 'other']),
        flowMisses: flowMisses(),
      })),
      services: [
        { protocol: 6, port: 80, table: 0 },
        { protocol: 17, port: 53, table: 1 },
      ],
      tables: [table(), table()],
      leaseUntilMs: Infinity,
    }
  }

  /** Injects a client's packet. @returns how often it was forwarded before it ended somewhere */
  inject(packet: Uint8Array, limit: number, meanwhile = (_host: core.ForwardingCore): void => undefined): number {
    let at = this.dice.below(this.hosts.length)
    let sender = -1
    const frame = new Uint8Array(HEADROOM + packet.length)
    frame.set(packet, HEADROOM)
    let start = HEADROOM
    for (let forwarded = 0; forwarded <= limit; forwarded++) {
      const host = this.hosts[at]!
      const mac = sender < 0 ? new Uint8Array(6) : macOf(sender)
      host.packet.sourceMac = sender < 0 ? ROUTER : sender
      host.leaseFresh = this.dice.chance(0.9)
      const fromMember = host.routing.isMemberMac(mac, 0, this.nowMs)
      const verdict = host.decide(frame, start, frame.length - start, fromMember, false, this.nowMs)
      if (verdict === core.VERDICT_MAC) consumeHop(frame, host.packet)
      this.nowMs += this.dice.below(3)
      const { packet: view, routing } = host
      const { member: next } = view
      if (verdict !== core.VERDICT_MAC && verdict !== core.VERDICT_IPIP) return forwarded
      expect(view.stripped, 'what came in a tunnel is never forwarded').toBe(0)
      expect(fromMember, 'nor what a known member sent').toBe(false)
      start = view.offset
      if (verdict === core.VERDICT_IPIP) {
        decrementTtl(frame, start)
        const { totalBytes, tos, dontFragment } = view
        start -= OUTER_HEADER_BYTES
        writeOuterHeader(frame, start, totalBytes, tos, dontFragment, 1, addressOf(at), routing.address[next]!)
      }
      meanwhile(host)
      sender = at
      at = next
    }
    return limit + 1
  }

  /** Packet that a client might send; there are few flows, so that packets meet entries. */
  packet(): Uint8Array {
    const { dice } = this
    const fields = {
      source: '10.9.0.9',
      destination: dice.one([P1, P2]),
      sourcePort: 1 + dice.below(6),
      id: dice.one([0, dice.below(65_536)]),
      ttl: dice.one([64, 64, 64, 2, 1]),
    }
    const piece = { dontFragment: false, moreFragments: true }
    switch (dice.below(8)) {
      case 0:
        return udpPacket({ ...fields, payload: pattern(dice.below(40)) })
      case 1: {
        const quoted = { source: fields.destination, destination: fields.source, destinationPort: fields.sourcePort }
        const tcp = dice.chance(0.5)
        const quote = tcp ? tcpPacket({ ...quoted, sourcePort: 80 }) : udpPacket({ ...quoted, sourcePort: 53 })
        return icmpError(fields, 3, 4, quote)
      }
      case 2:
        return udpPacket({ ...fields, ...piece, payload: pattern(40) })
      case 3:
        return ipPacket({ ...fields, protocol: 17, fragmentOffset: 48, dontFragment: false }, pattern(16))
      default: {
        const flags = dice.one(['S', 'S', 'S', 'A', 'A', 'FA', 'R', 'AP'])
        return tcpPacket({ ...fields, flags, sequence: dice.one([1_000, 1_001, dice.below(2 ** 32)]) })
      }
    }
  }
}

/** Injects packets into random clusters. @returns how many packets were forwarded how often */
function run(clusters: number, knows: Knowledge): Map<number, number> {
  const counts = new Map<number, number>()
  for (let seed = 1; seed <= clusters; seed++) {
    const cluster = new Cluster(seed, 2 + (seed % 4), knows)
    for (let round = 0; round < 40; round++) {
      cluster.confuse()
      for (let i = 0; i < 25; i++) {
        const forwarded = cluster.inject(cluster.packet(), 12)
        counts.set(forwarded, (counts.get(forwarded) ?? 0) + 1)
        const bound = knows.mac === 1 && knows.member === 1 ? 1 : cluster.hosts.length
        expect(forwarded, `seed ${seed}, round ${round}, packet ${i}`).toBeLessThanOrEqual(bound)
        cluster.nowMs += cluster.dice.one([1, 5, 300, 3_000])
      }
      for (const host of cluster.hosts) host.tick(cluster.nowMs)
    }
  }
  return counts
}

describe('loop safety', () => {
  it('nodes that know each other forward a packet at most once, whatever their snapshots say', { tags: 'long' }, () => {
    const counts = run(40, { member: 1, mac: 1 })
    expect(new Set(counts.keys())).toEqual(new Set([0, 1]))
    expect(counts.get(1)).toBeGreaterThan(5_000)
  })

  it('nodes that do not know each other forward a packet at most once each', { tags: 'long' }, () => {
    const counts = run(90, { member: 0.8, mac: 0.02 })
    expect(counts.get(0)! + counts.get(1)!).toBeGreaterThan(40_000)
    expect(counts.get(3), 'circles were there to be cut').toBeGreaterThan(50)
  })

  it('if a flood overwrites the loop cache, the TTL still limits forwarding to a few hops', { tags: 'long' }, () => {
    let most = 0
    for (let seed = 1; seed <= 30; seed++) {
      const cluster = new Cluster(seed, 2 + (seed % 4), { member: 0.9, mac: 0 })
      // Every packet of the flood is forwarded, and takes some slot.
      const flood = (host: core.ForwardingCore): void => {
        for (let port = 1; port <= 3_000; port++) {
          const packet = tcpPacket({ source: '10.9.7.7', sourcePort: port, flags: 'A' })
          host.decide(packet, 0, packet.length, false, true, cluster.nowMs)
        }
      }
      for (let round = 0; round < 5; round++) {
        cluster.confuse()
        for (let i = 0; i < 5; i++) {
          const forwarded = cluster.inject(cluster.packet(), 2 * FORWARDS_MAX, flood)
          most = Math.max(most, forwarded)
          expect(forwarded, `seed ${seed}`).toBeLessThanOrEqual(FORWARDS_MAX)
        }
      }
    }
    expect(most, 'the memory alone would not have been enough').toBe(FORWARDS_MAX)
  })

  it('a retransmission is not a loop, and neither is a later copy from another router', () => {
    const cluster = new Cluster(1, 2, { member: 1, mac: 1 })
    const [host] = cluster.hosts
    const members = [member('a', '10.1.0.1', { mode: 'self' }), member('b', '10.1.0.2')]
    host!.publish(
      {
        version: 1,
        self: 0,
        members,
        addresses: [{ address: parseIpv4(P1), role: 'announcer', flowMisses: { do: 'local' } }],
        services: [{ protocol: 6, port: 80, table: 0 }],
        tables: [{ localLimit: 0, ring: Uint16Array.of(1), stateless: false, hashTable: Uint16Array.of(1) }],
        leaseUntilMs: Infinity,
      },
      0,
    )
    const packet = tcpPacket({ id: 0 })
    const send = (sourceMac: number, nowMs: number): number => {
      host!.packet.sourceMac = sourceMac
      return host!.decide(packet, 0, packet.length, false, false, nowMs)
    }
    expect([send(1, 0), send(1, 0), send(1, 50)]).toEqual([2, 2, 2])
    expect(send(2, 51), 'the same a moment later from elsewhere').toBe(core.VERDICT_DROP)
    expect(send(1, 100)).toBe(core.VERDICT_MAC)
    expect(send(2, 300), 'a router took over from another').toBe(core.VERDICT_MAC)
  })

  it('a looping datagram is recognized even after other TCP traffic', () => {
    const h = new Harness({ ring: Uint16Array.of(B) })
    const datagram = udpPacket({ destinationPort: 53 })
    const send = (packet: Uint8Array, sourceMac: number): string => {
      h.core.packet.sourceMac = sourceMac
      return h.send(packet)
    }
    expect(send(datagram, 1)).toBe('mac b')
    expect(send(tcpPacket({ sequence: 77 }), 1)).toBe('mac b')
    expect(send(datagram, 2)).toBe('drop loop')
  })
})
