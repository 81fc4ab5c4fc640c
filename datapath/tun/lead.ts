/**
 * Per-host tasks that the first worker (the lead) performs in addition to its share of packets: ARP and NDP for the
 * VIPs, path probes to peers, and ICMP errors about tunnel packets.
 */
import type { ForwardingCore } from '../rules/core.ts'
import { sharedCounters, type SharedCounters, COUNTER, DROP } from '../counters.ts'
import type { DatapathLink } from '../datapath.ts'
import { HostError } from '../../system/errors.ts'
import type { KernelResponder } from '../kernel/state/kernel-responder.ts'
import type { WgIngressDrops } from '../kernel/wg-ingress-drops.ts'
import { PathProber, type OutgoingProbe } from '../paths/path-prober.ts'
import { BY_IPIP, BY_MAC, BY_NAT, DIRECT, sharedPaths, type TestTarget } from '../paths/path-states.ts'
import { sipKey, type SipKey } from '../../system/siphash.ts'
import { type Snapshot, OUTER_HEADER_BYTES } from '../snapshot.ts'
import type { ProbeReplySocket, IcmpSocket, WireguardSocket } from '../linux/raw-sockets.ts'
import { type ArpIo, ResponderLinks } from './responder-links.ts'
import * as libc from '../../system/linux/libc.ts'
import { VNET_HEADER_BYTES } from '../linux/vnet-header.ts'
import { put16, put32 } from '../../system/ip/bytes.ts'
import { isIpv6Packet } from '../packet/checksum.ts'
import { writeOuterHeader } from '../packet/ipip.ts'
import { TEST_PROBE_ID } from '../packet/path-probe.ts'
import type { Routing } from '../rules/routing.ts'
import { SendBatch } from './send-batch.ts'
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6 } from './slot.ts'
import type { CommonMemory } from './workers.ts'
import type { WorkerSetup } from './worker-link.ts'

/** Number of fixed descriptors at the start of `watched`: the ICMP socket and the probe reply socket. */
export const LEAD_FDS = 2

const ETHERNET_BYTES = 14
/** Headroom before a path probe, for the vnet and Ethernet headers or for an outer IP header. */
const HEADROOM_BYTES = 32
const PACKET_BYTES_MAX = 65_535
const SOCKADDR_LL_BYTES = 20
const SOCKADDR_IN_BYTES = 16

/** What the lead needs from the host. The lead closes only the ARP sockets. */
export interface LeadIo {
  arp: ArpIo
  /** Only with the eBPF datapath. */
  responder?: KernelResponder | undefined
  icmp: Pick<IcmpSocket, 'fd' | 'receive'>
  probeReplies: Pick<ProbeReplySocket, 'fd' | 'receive'>
  /** Absent on a host without WireGuard. */
  wgIngressDrops?: Pick<WgIngressDrops, 'follow' | 'grown'>
  /** 32 random bits that identify this daemon's path probes. */
  nonce: number
}

interface ProbeSenderOptions {
  calls: libc.PacketCalls
  routing: Routing
  values: Float64Array
  /** Packet socket with PACKET_VNET_HDR. */
  packetFd: number
  /** Raw IP socket with IP_HDRINCL. */
  rawFd: number
  /** Raw IP socket for encrypted tunnels. Its descriptor changes when the WireGuard device is re-created. */
  wireguard: Pick<WireguardSocket, 'fd'>
  /** Local MAC by interface index. */
  macOfInterface: ReadonlyMap<number, Uint8Array>
}

export interface LeadOptions extends Omit<ProbeSenderOptions, 'routing' | 'values'> {
  io: LeadIo
  setup: WorkerSetup
  core: ForwardingCore
  common: CommonMemory
  /** This host's node IPs, updated when its interfaces change. */
  ownAddresses: ReadonlySet<number>
}

export class Lead {
  readonly #core: ForwardingCore
  readonly #values: Float64Array
  /** Counters of all workers. */
  readonly #shared: readonly SharedCounters[]
  readonly #prober: PathProber
  readonly #probes: ProbeSender
  readonly #ownAddresses: ReadonlySet<number>
  readonly #links: ResponderLinks
  readonly #responder: LeadIo['responder']
  readonly #icmp: LeadIo['icmp']
  readonly #answers: LeadIo['probeReplies']
  readonly #wgIngressDrops: LeadIo['wgIngressDrops']
  #wasFresh = false

  /** Opens the ARP sockets. @throws HostError E_NOT_ROOT or E_ENGINE */
  constructor({ io, setup, core, common, ownAddresses, ...sending }: LeadOptions, nowMs: number) {
    this.#core = core
    this.#ownAddresses = ownAddresses
    this.#shared = setup.shared.map(sharedCounters)
    this.#values = this.#shared[setup.index]!.values
    this.#prober = new PathProber({
      keys: setup.probeKeys.map(sipKey),
      routing: core.routing,
      nonce: io.nonce,
      random: Math.random,
      values: this.#values,
      shared: sharedPaths(setup.paths),
      silent: common.host.unanswered,
      flowsByMember: this.#shared.map(({ flowsByMember }) => flowsByMember),
      tunnelMtu: common.tunnelMtu,
    })
    this.#probes = new ProbeSender({ ...sending, routing: core.routing, values: this.#values })
    this.#responder = io.responder
    this.#responder?.setLinks(setup.links)
    this.#icmp = io.icmp
    this.#answers = io.probeReplies
    this.#wgIngressDrops = io.wgIngressDrops
    this.#links = new ResponderLinks(setup.announce, this.#values, core.addresses, io.arp)
    try {
      this.#links.set(setup.links, nowMs)
    } catch (error) {
      this.#links.close()
      throw error
    }
  }

  /** File descriptors to poll. The list changes after `setLinks` and whenever `tick` returns true. */
  get watched(): number[] {
    return [this.#icmp.fd, this.#answers.fd, ...this.#links.fds]
  }

  setProbeKeys(keys: readonly SipKey[]): void {
    this.#prober.setKeys(keys)
  }

  /** Sets the interfaces. If a socket cannot be opened yet, `tick` retries. */
  setLinks(links: readonly DatapathLink[], nowMs: number): void {
    this.#responder?.setLinks(links)
    try {
      this.#links.set(links, nowMs)
    } catch (error) {
      if (!(error instanceof HostError)) throw error
    }
  }

  /** Ends the eBPF responder's answers. Call it for a planned exit, but not after a failure. */
  withdraw(): void {
    this.#responder?.keepOnly(new Set())
  }

  close(): void {
    this.#links.close()
  }

  /** Reads the lead's readable sockets. @param ready whether the descriptor at an index of `watched` is readable */
  receive(ready: (index: number) => boolean, nowMs: number): void {
    const prober = this.#prober
    if (ready(0))
      for (const { destination, mtu, port } of this.#icmp.receive()) prober.tooBig(destination, mtu, nowMs, port)
    if (ready(1))
      this.#answers.receive((bytes, view) => {
        for (const step of prober.receive(bytes, view, DIRECT, nowMs)) this.#probes.send(step)
      })
    for (let i = 0; i < this.#links.count; i++) {
      if (ready(LEAD_FDS + i)) this.#links.answer(i, this.mayAnnounce, nowMs)
    }
  }

  /** Handles the current packet, which the core has classified as a path probe, its reply, or this node's owner probe. */
  probed(bytes: Uint8Array, nowMs: number): void {
    const { packet } = this.#core
    // The gateway points here right now, so an announcement undoes no takeover.
    if (packet.isAddressProbe) return this.#links.release(packet.destination)
    const bare = this.#ownAddresses.has(packet.destination) ? BY_NAT : BY_MAC
    const came = packet.stripped > 0 ? BY_IPIP : bare
    for (const answer of this.#prober.receive(bytes, packet, came, nowMs)) this.#probes.send(answer)
  }

  /** Sends a peer's test probes. @returns their number */
  sendTestProbes(run: number, target: TestTarget): number {
    const probes = this.#prober.test(run, target)
    for (const probe of probes) this.#probes.send(probe)
    return probes.length
  }

  testArrivals(run: number, address: number): number | null {
    return this.#prober.arrivals(run, address)
  }

  /** Applies the active snapshot. @param hasScores whether live request counts place new flows */
  update(snapshot: Snapshot, nowMs: number, hasScores: boolean): void {
    this.#prober.needsPeers = snapshot.tables.some(
      ({ sendsLocalClients, stateless, affinity, fixed, ignoresLoad, localLimit }) =>
        sendsLocalClients || stateless || affinity || fixed || (localLimit < Infinity && (ignoresLoad || !hasScores)),
    )
    if (!this.#core.routing.hasClusterChanged) return
    this.#prober.update(snapshot, nowMs)
    this.#links.follow(this.#core.routing.announced, nowMs)
    this.#links.setQuiet(snapshot.quiet, nowMs)
    this.#responder?.keepOnly(this.#core.routing.announced, snapshot.isStale)
    if (snapshot.quiet !== undefined) this.#responder?.withdraw(snapshot.quiet.elsewhere)
    this.#wgIngressDrops?.follow(snapshot.wireguard?.ifindex ?? 0)
  }

  /** Runs the periodic tasks. @returns whether `watched` has changed */
  tick(nowMs: number): boolean {
    const dropped = this.#wgIngressDrops?.grown() ?? 0
    this.#values[DROP['change-failed']]! += dropped
    this.#values[COUNTER.packetsBypassed]! += dropped
    this.#values[COUNTER.arpAnswers]! += this.#responder?.takeAnswers() ?? 0
    const isChanged = this.#links.retry(nowMs)
    this.#prober.followFlows(nowMs)
    for (const probe of this.#prober.due(nowMs)) this.#probes.send(probe)
    if (!this.mayAnnounce) {
      this.#wasFresh = false
      return isChanged
    }
    this.#links.isPassive = this.#core.routing.isPassive
    this.#links.announcedOn = this.#core.routing.announcedOn
    const isOtherwise = this.#links.announce(this.#core.routing.announced, !this.#wasFresh, nowMs)
    this.#responder?.renew(this.#core.routing, this.#core.addresses, this.#values[COUNTER.leaseUntilMs]!, nowMs)
    this.#wasFresh = true
    return isChanged || isOtherwise
  }

  /** Time of the next scheduled probe or announcement. */
  get nextMs(): number {
    return Math.min(this.#prober.nextMs, this.#links.nextMs())
  }

  get mayAnnounce(): boolean {
    return this.#core.leaseFresh && this.#core.routing.version > 0
  }
}

/**
 * Sends path probes exactly like redirected packets: through the same sockets, with the same MACs and outer header.
 * There are only a few per second, so they are not batched.
 */
class ProbeSender {
  readonly #options: ProbeSenderOptions
  readonly #memory: libc.NativeMemory
  readonly #frames: SendBatch
  readonly #packets: SendBatch
  #outerId = 1

  constructor(options: ProbeSenderOptions) {
    const { calls } = options
    this.#options = options
    this.#memory = calls.allocate(HEADROOM_BYTES + PACKET_BYTES_MAX)
    this.#frames = new SendBatch(1, SOCKADDR_LL_BYTES, calls)
    this.#packets = new SendBatch(1, SOCKADDR_IN_BYTES, calls)
  }

  send({ member, way, packet, test }: OutgoingProbe): void {
    if (packet.length > PACKET_BYTES_MAX - OUTER_HEADER_BYTES) return
    this.#memory.bytes.set(packet, HEADROOM_BYTES)
    const isLinked = this.#options.routing.ifindex[member] !== 0
    const isIpv6 = isIpv6Packet(packet, 0)
    if (way === BY_MAC || (way === BY_NAT && isLinked))
      this.#frame(member, packet.length, isIpv6 ? ETHERTYPE_IPV6 : ETHERTYPE_IPV4)
    else this.#raw(member, packet.length, way === BY_IPIP, isIpv6, test)
  }

  #frame(member: number, bytes: number, etherType: number): void {
    const { routing, macOfInterface, packetFd } = this.#options
    const ifindex = routing.ifindex[member]!
    const ownMac = macOfInterface.get(ifindex)
    if (ownMac === undefined) return
    const memory = this.#memory.bytes
    const frameAt = HEADROOM_BYTES - ETHERNET_BYTES
    memory.fill(0, frameAt - VNET_HEADER_BYTES, frameAt)
    memory.set(routing.mac.subarray(member * 6, member * 6 + 6), frameAt)
    memory.set(ownMac, frameAt + 6)
    put16(memory, frameAt + 12, etherType)
    const { addresses } = this.#frames
    addresses[0] = libc.AF_PACKET
    put16(addresses, 2, etherType)
    new DataView(addresses.buffer, addresses.byteOffset).setInt32(4, ifindex, true)
    addresses[11] = 6
    const at = this.#memory.address + frameAt - VNET_HEADER_BYTES
    this.#frames.add(at, VNET_HEADER_BYTES + ETHERNET_BYTES + bytes, 0, 0, 0)
    this.#flush(this.#frames, packetFd)
  }

  /** Sends the packet to the peer's node IP, with or without IPIP encapsulation. */
  #raw(member: number, bytes: number, tunnelled: boolean, isIpv6: boolean, test: OutgoingProbe['test']): void {
    const { routing, rawFd, wireguard } = this.#options
    const to = routing.address[member]!
    const outerBytes = tunnelled ? OUTER_HEADER_BYTES : 0
    const at = HEADROOM_BYTES - outerBytes
    if (tunnelled) {
      this.#outerId = (this.#outerId % 0xffff) + 1
      const id = test === undefined ? this.#outerId : TEST_PROBE_ID
      writeOuterHeader(this.#memory.bytes, at, bytes, 0, true, id, routing.ownAddress, to, isIpv6 || test?.isProtocol41)
    }
    put16(this.#packets.addresses, 0, libc.AF_INET << 8)
    put32(this.#packets.addresses, 4, to)
    this.#packets.add(this.#memory.address + at, outerBytes + bytes, 0, 0, 0)
    this.#flush(this.#packets, tunnelled && routing.encrypted[member] === 1 ? wireguard.fd : rawFd)
  }

  /** Sends a probe. A failed send shows up as a probe timeout, and `sendsLost` shows that the loss was local. */
  #flush(batch: SendBatch, fd: number): void {
    batch.flush(fd)
    this.#options.values[COUNTER.sendsLost]! += batch.lost
    batch.lost = 0
  }
}
