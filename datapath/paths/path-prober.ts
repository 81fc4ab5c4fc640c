/**
 * Probes the forwarding paths to all peers, from datapath to datapath. A peer can be alive in gossip and still be
 * unreachable for redirected packets, for example because of a stale MAC, a cloud's source/destination check, or a
 * firewall that blocks IPIP. No I/O: it takes packets and the current time, and produces packets and path states.
 *
 * - A new peer, or a peer whose MAC or IP has changed, is probed immediately on all paths.
 * - The `mac` and `nat` paths are probed every second. The `ipip` path is probed every second if it is the only path or
 *   if `mac` is suspect (not up, or its last probe timed out), and every ten seconds otherwise.
 * - Probes of a working path imitate an IPv4 and an IPv6 client in turn. A suspect path is probed first from the node's
 *   own address, and each reply triggers the next origin. A path that passes only the first step is *filtered*, and
 *   is probed every ten seconds while the tunnel works.
 * - In a cluster of more than six nodes, this node probes less often while it redirects no flows.
 * - An idle node probes working paths every two seconds, together with its peers. It is idle while it forwards nothing,
 *   could avoid any peer, and the cluster does not change. When that ends, it probes immediately.
 * - A peer that is suspect or dead in gossip is probed immediately and then every second, because a reply postpones
 *   connection resets. After a minute without replies, it is probed every ten seconds.
 * - A probe is normally answered on one path that is up. If the probed path is suspect, the reply is sent on all paths
 *   and also by normal routing, so that a lost reply is not mistaken for a lost probe.
 * - In node-IP mode, server replies return through the tunnel, so the tunnel is considered up only if probe replies
 *   return through it too.
 * - Test probes are sent on request. They are recorded instead of answered, and affect none of the above.
 *
 * The control plane acts on the path states. Only the tunnel MTU takes effect directly in the datapath.
 */
import { TokenBucket } from '../../system/token-bucket.ts'
import { COUNTER } from '../counters.ts'
import type { IpView } from '../packet/ip-view.ts'
import {
  PROBE_REPLY,
  PROBE_ALL_PATHS,
  PROBE_IPIP,
  PROBE_NAT,
  PROBE_SIZE,
  PROBE_TEST,
  probeSender,
  readPathProbe,
  writePathProbe,
  type Ipv6Ends,
  type PathProbe,
} from '../packet/path-probe.ts'
import { linkLocalOf } from '../packet/nd.ts'
import { PathHealth, PROBE_TIMEOUT_MS } from './path-health.ts'
import {
  BY_IPIP,
  BY_MAC,
  BY_NAT,
  fence,
  DIRECT,
  PATH_DOWN,
  PATH_UP,
  PATH_TYPE_COUNT,
  PATH_TYPES,
  type SharedPaths,
  type PathType,
  TEST_PROBES_MAX,
  type TestTarget,
} from './path-states.ts'
import type { SipKey } from '../../system/siphash.ts'
import {
  AS_IPV6_CLIENT,
  AS_NODE,
  imitatedClients,
  MEMBERS_MAX,
  tunnelMtuTo,
  type ProbeOrigin,
  type Snapshot,
  type SnapshotMember,
  type SnapshotProbe,
  OUTER_HEADER_BYTES,
} from '../snapshot.ts'
import { TunnelMtu } from './tunnel-mtu.ts'
import type { UnansweredSyns } from '../rules/active-flows.ts'

const INTERVAL_MS = 1_000
/** Probe interval for a standby path. It is probed immediately when the primary path becomes suspect. */
const SPARE_INTERVAL_MS = 10_000
/** Relative jitter of the probe interval, so that the nodes' probes do not synchronize. */
const JITTER = 0.1
/**
 * Probe batching. When a probe is due, other probes are sent up to `TOGETHER_MS` early, in a batch of at most
 * `TOGETHER_MAX`. This saves CPU, because waking the packet thread costs more than sending a probe, and the replies
 * also arrive together.
 */
const TOGETHER_MS = 200
const TOGETHER_MAX = 32
/** Limit on probes per second. If there are more peers than this, the probe interval grows in proportion. */
const PROBES_PER_SECOND = 256
/** Probe rate while no flows are redirected. The first flows sent over a failed path trigger a probe. */
const UNUSED_PROBES_PER_SECOND = 5
const UNUSED_INTERVAL_MAX_MS = 10_000
/** Changes of the cluster come in series, and often close paths for a moment. */
const IDLE_AFTER_MS = { use: 5_000, change: 20_000 }
/** A failed path is overdue after one timeout, so new flows avoid it as early as after three at the full rate. */
const IDLE_INTERVAL_MS = 2_000
const OVERDUE_MICROS = PROBE_TIMEOUT_MS * 1_000
/** Time without replies after which a dead peer is probed rarely. It exceeds the longest wait for a reset (30 s). */
const DEAD_QUIET_MS = 60_000
/**
 * Rate limit for probe replies per peer and origin, which also limits replay attacks. The burst is large enough for the
 * MTU probes that a peer sends at once.
 */
const ANSWERS_BURST = 16
const ANSWERS_PER_SECOND = 8
/**
 * A peer is probed immediately if `UNACKED_SYNS` SYNs redirected to it get no ACK from the client within `UNACKED_MS`.
 * The timeout allows for a client RTT of up to 300 ms.
 */
const UNACKED_SYNS = 3
const UNACKED_MS = 300
/** Interval for checking whether an MTU probe is due. An idle node checks with each path probe. */
const MTU_CHECK_MS = 500
/** MTU value that means no limit. */
const UNLIMITED = 0xffff
/** Number of test runs per peer whose arrivals are kept. A peer's rate limit allows fewer while a run lasts. */
const TEST_RUNS_MAX = 16
const NOTHING: readonly OutgoingProbe[] = []
/** Probe flags, indexed by path. */
const FLAG_BY_PATH = [0, PROBE_IPIP, PROBE_NAT] as const

/** A packet to send. */
export interface OutgoingProbe {
  member: number
  way: PathType | typeof DIRECT
  /** An IP packet; for `BY_IPIP` still without its outer header. */
  packet: Uint8Array
  test?: { isProtocol41?: true }
}

interface Peer {
  readonly index: number
  readonly generation: number
  address: number
  ifindex: number
  mac: Uint8Array
  /** Destinations of the probes. Without an IPv4 VIP, `vip` is 0. */
  vip: number
  ipv6: Ipv6Ends | undefined
  /** The clients that the probes imitate. */
  clients: readonly ProbeOrigin[]
  /** The peer's UDP tunnel port, if its tunnels use UDP. */
  tunnelPort: number | undefined
  refusesTunnel: boolean
  status: SnapshotProbe['status']
  /** Time of the last change of `status` or the last probe reply, whichever is later. */
  activeMs: number
  /** Health of each path; undefined if the path does not exist. */
  readonly paths: [PathHealth | undefined, PathHealth | undefined, PathHealth | undefined]
  readonly mtu: TunnelMtu
  /** Sequence number of the latest MTU probe. */
  sizeSequence: number
  readonly replyLimits: Map<ProbeOrigin, TokenBucket>
  hintedMs: number
  /** The test probes that have arrived from the peer, as a bitmap by run. */
  readonly arrivals: Map<number, number>
}

export interface PathProberOptions {
  /** Probe authentication keys. The first key signs and all keys are accepted, which allows key rotation. */
  keys: readonly SipKey[]
  /** Provides this node's IP. */
  routing: { readonly ownAddress: number }
  /** Random number that distinguishes this datapath's probes from those sent before a restart. */
  nonce: number
  /** Returns a random number in [0, 1). */
  random: () => number
  values: Float64Array
  shared: SharedPaths
  /** Redirected SYNs without a client ACK, as counted by the workers. */
  silent: UnansweredSyns
  /** Flow counts by member index, one array per worker. */
  flowsByMember: readonly Uint32Array[]
  /** Tunnel MTU by member index, including the outer header. The prober writes it. */
  tunnelMtu: Int32Array
}

export class PathProber {
  /** See `PathProberOptions`. */
  readonly tunnelMtu: Int32Array
  /** Whether some service cannot avoid an overdue path: only peers can serve it, or no scores place it. */
  needsPeers = false

  #keys: readonly SipKey[]
  readonly #options: PathProberOptions
  readonly #shared: SharedPaths
  readonly #values: Float64Array
  readonly #peers = new Map<number, Peer>()
  readonly #byAddress = new Map<number, Peer>()
  readonly #read: PathProbe = { flags: 0, nonce: 0, sequence: 0, wireBytes: 0, origin: AS_NODE }
  #dueMs = Infinity
  /** Whether this node currently redirects any flows. */
  #isUsed = false
  #idleFromMs = -Infinity
  /** Sum of the forwarding counters. Unlike the flow counts, it includes half-open, stateless and very short flows. */
  #forwarded = 0
  /** Whether backend nodes send replies back through the tunnel to this node (node-IP mode), as opposed to DSR. */
  #relaysReplies = false

  constructor(options: PathProberOptions) {
    this.#keys = options.keys
    this.#options = options
    this.#shared = options.shared
    this.#values = options.values
    // Invalidate the results of a previous datapath instance.
    this.#shared.generation.fill(0)
    this.tunnelMtu = options.tunnelMtu.fill(UNLIMITED)
  }

  setKeys(keys: readonly SipKey[]): void {
    this.#keys = keys
  }

  /** Updates the peers from the active snapshot. */
  update(snapshot: Snapshot, nowMs: number): void {
    for (const [index, peer] of this.#peers) {
      const member = snapshot.members[index]
      if (member?.probe === undefined || member.generation !== peer.generation) this.#forget(peer)
    }
    this.#byAddress.clear()
    this.#relaysReplies = snapshot.addresses.some(({ own }) => own !== undefined)
    const linkLocal = linkLocalOf(snapshot.members[snapshot.self]?.macs[0] ?? new Uint8Array(6))
    for (const [index, member] of snapshot.members.entries()) {
      if (member?.probe === undefined || index === snapshot.self || index >= MEMBERS_MAX) continue
      const linkMtu = tunnelMtuTo(member, snapshot)
      const peer = this.#peers.get(index) ?? this.#addPeer(index, member, linkMtu, nowMs)
      this.#follow(peer, member, linkMtu, linkLocal, nowMs)
      this.#byAddress.set(peer.address, peer)
    }
    this.#noteActivity('change', nowMs)
    this.#dueMs = nowMs
  }

  /** Returns the probes that are due. Cheap if there are none. */
  due(nowMs: number): readonly OutgoingProbe[] {
    if (nowMs < this.#dueMs) return NOTHING
    const departures: OutgoingProbe[] = []
    this.#dueMs = Infinity
    // Probes that are sent together share one jitter value, so that they stay batched.
    const jitter = 1 + JITTER * (2 * this.#options.random() - 1)
    for (const peer of this.#peers.values()) {
      for (const pathType of PATH_TYPES) {
        const health = peer.paths[pathType]
        if (health === undefined) continue
        health.giveUp(nowMs)
        // Probe the standby path as soon as the primary path is suspect.
        const isNeeded = pathType === BY_IPIP && peer.paths[BY_MAC]?.isSuspect && !this.#isSpare(peer.paths, BY_MAC)
        if (isNeeded && !this.#isFresh(health, nowMs)) health.hurry(nowMs)
        const mayJoin = !health.isSuspect && departures.length < TOGETHER_MAX
        if (nowMs >= health.nextMs - (mayJoin ? TOGETHER_MS : 0)) {
          departures.push(this.#ask(peer, pathType, health, jitter, nowMs))
        }
        this.#dueMs = Math.min(this.#dueMs, health.dueMs)
        this.#note(peer, pathType, health)
      }
      this.#askSizes(peer, departures, nowMs)
    }
    return departures
  }

  /** Earliest time at which `due` has work to do. */
  get nextMs(): number {
    return this.#dueMs
  }

  /**
   * Handles a received probe or probe reply (IP protocol 253).
   * @param came path on which the packet arrived; a probe must arrive on the path that it tests
   * @returns replies to send, or a probe's next step
   */
  receive(bytes: Uint8Array, view: IpView, came: OutgoingProbe['way'], nowMs: number): readonly OutgoingProbe[] {
    const read = this.#read
    const peer = this.#byAddress.get(probeSender(bytes, view))
    const { routing, nonce } = this.#options
    const isGenuine = this.#keys.some((key) => readPathProbe(key, bytes, view, routing.ownAddress, read))
    if (peer === undefined || !isGenuine) return this.#refuse()
    if ((read.flags & PROBE_REPLY) === 0) {
      const asked = pathTypeOf(read.flags)
      const wireBytes = view.totalBytes + (came === BY_IPIP ? OUTER_HEADER_BYTES : 0)
      if (came !== asked || read.wireBytes !== wireBytes) return this.#refuse()
      if (came === BY_IPIP && peer.refusesTunnel) return this.#refuse()
      if ((read.flags & PROBE_TEST) !== 0) return this.#recordArrival(peer)
      return this.#answer(peer, view.isIpv6 ? destinationOf(peer, AS_NODE) : view.destination, nowMs)
    }
    if (read.nonce !== nonce) return this.#refuse()
    const pathType = pathTypeOf(read.flags)
    const health = peer.paths[pathType]
    if ((read.flags & PROBE_SIZE) !== 0) {
      const age = peer.sizeSequence - read.sequence
      if (age < 0 || age >= ANSWERS_BURST) return this.#refuse()
      peer.mtu.answered(read.wireBytes, nowMs)
      this.#noteMtu(peer)
    } else {
      if (pathType === BY_IPIP && came !== BY_IPIP && this.#relaysReplies) return NOTHING
      if (health === undefined) return this.#refuse()
      const hasSteps = (read.flags & PROBE_ALL_PATHS) !== 0
      const origin = hasSteps ? peer.clients.find((one) => one > read.origin) : undefined
      if (origin !== undefined) {
        if (!health.continued(read.sequence, origin, nowMs)) return this.#refuse()
        this.#values[COUNTER.pathAnswersReceived]!++
        return [this.#probe(peer, pathType, { flags: PROBE_ALL_PATHS, sequence: read.sequence, origin })]
      }
      if (!health.answered(read.sequence, nowMs)) return this.#refuse()
      peer.activeMs = nowMs
      this.#note(peer, pathType, health)
      this.#dueMs = Math.min(this.#dueMs, health.dueMs)
    }
    this.#values[COUNTER.pathAnswersReceived]!++
    return NOTHING
  }

  /**
   * Triggers probes based on client traffic. A peer whose redirected SYNs get no ACK is probed immediately, at most
   * once per second. When the first flow is redirected, all peers are probed within a second. Call it several times a
   * second.
   */
  followFlows(nowMs: number): void {
    const { silent, values } = this.#options
    const wasUsed = this.#isUsed
    this.#isUsed = false
    for (const peer of this.#peers.values()) {
      this.#isUsed ||= this.#hasFlows(peer)
      if (silent.count[peer.index]! < UNACKED_SYNS || nowMs - silent.sinceMs[peer.index]! < UNACKED_MS) continue
      if (nowMs - peer.hintedMs < INTERVAL_MS) continue
      silent.acknowledged(peer.index)
      peer.hintedMs = nowMs
      this.#values[COUNTER.pathHints]!++
      for (const health of peer.paths) health?.hurry(nowMs)
      this.#dueMs = nowMs
    }
    if (this.#isUsed && !wasUsed) this.#hastenAll(nowMs + INTERVAL_MS * this.#options.random())
    const forwarded = values[COUNTER.packetsMac]! + values[COUNTER.packetsIpip]! + values[COUNTER.flowsRedirected]!
    if (this.#isUsed || this.needsPeers || forwarded !== this.#forwarded) this.#noteActivity('use', nowMs)
    this.#forwarded = forwarded
  }

  #noteActivity(kind: keyof typeof IDLE_AFTER_MS, nowMs: number): void {
    if (this.#isSlowed(nowMs)) this.#hastenAll(nowMs)
    this.#idleFromMs = Math.max(this.#idleFromMs, nowMs + IDLE_AFTER_MS[kind])
  }

  /** In a large cluster, an idle node has not slowed down, and the nodes must not all probe at once. */
  #isSlowed(nowMs: number): boolean {
    return nowMs >= this.#idleFromMs && this.#unusedIntervalMs < IDLE_INTERVAL_MS
  }

  /** Sends an idle node's next probes with a reply. Idle nodes thus fall into step, and wake once per interval. */
  #joinPeer(nowMs: number): void {
    for (const { paths } of this.#peers.values()) {
      for (const health of paths) {
        if (health?.isSuspect !== false || health.nextMs - nowMs > IDLE_INTERVAL_MS / 2) continue
        health.hasten(nowMs)
        this.#dueMs = nowMs
      }
    }
  }

  /** Reschedules all paths except standby paths to be probed by `soonMs`. */
  #hastenAll(soonMs: number): void {
    for (const { paths } of this.#peers.values()) {
      for (const pathType of PATH_TYPES) if (!this.#isSpare(paths, pathType)) paths[pathType]?.hasten(soonMs)
    }
    this.#dueMs = Math.min(this.#dueMs, soonMs)
  }

  /**
   * Lowers a peer's tunnel MTU after an ICMP "fragmentation needed" error.
   * @param port destination port if the dropped packet was UDP; errors about other ports are not about the tunnel and
   * are ignored
   */
  tooBig(address: number, mtu: number, nowMs: number, port?: number): void {
    const peer = this.#byAddress.get(address)
    if (port !== undefined && port !== peer?.tunnelPort) return
    if (peer?.paths[BY_IPIP] === undefined && peer?.paths[BY_NAT] === undefined) return
    this.#values[COUNTER.pathTooBig]!++
    peer.mtu.tooBig(mtu, nowMs)
    this.#noteMtu(peer)
  }

  /** Returns the packets for a peer's test probes, or none if one of the paths is not probed. */
  test(run: number, { address, probes }: TestTarget): readonly OutgoingProbe[] {
    const peer = this.#byAddress.get(address)
    if (peer === undefined || probes.some(({ pathType }) => peer.paths[pathType] === undefined)) return NOTHING
    return probes.map((test, sequence) => {
      const { pathType, bytes: wireBytes, origin = AS_NODE } = test
      const fields = { flags: PROBE_SIZE | PROBE_TEST, nonce: run, sequence, wireBytes, origin }
      return { ...this.#probe(peer, pathType, fields), test }
    })
  }

  /** Returns a bitmap of the positions of a peer's test probes that have arrived; null if the peer is not probed. */
  arrivals(run: number, address: number): number | null {
    const peer = this.#byAddress.get(address)
    return peer === undefined ? null : (peer.arrivals.get(run) ?? 0)
  }

  // ── peers ──────────────────────────────────────────────────────────────────────────────────────────────────────

  #addPeer(index: number, { generation, address }: SnapshotMember, linkMtu: number, nowMs: number): Peer {
    const peer: Peer = {
      index,
      generation,
      address,
      ifindex: 0,
      mac: new Uint8Array(6),
      vip: 0,
      ipv6: undefined,
      clients: [],
      tunnelPort: undefined,
      refusesTunnel: false,
      status: undefined,
      activeMs: nowMs,
      paths: [undefined, undefined, undefined],
      mtu: new TunnelMtu(linkMtu),
      sizeSequence: 0,
      replyLimits: new Map(),
      hintedMs: -Infinity,
      arrivals: new Map(),
    }
    this.#peers.set(index, peer)
    this.#options.silent.acknowledged(index)
    this.#clear(index, generation)
    return peer
  }

  /** Applies a peer's snapshot entry. A path whose MAC, interface or IP has changed returns to the unknown state. */
  #follow(peer: Peer, member: SnapshotMember, linkMtu: number, linkLocal: Uint8Array, nowMs: number): void {
    const { mac: byMac, ipip: byIpip, nat: byNat, address: vip, ipv6, status } = member.probe!
    if (status !== peer.status) this.#changeStatus(peer, status, nowMs)
    const moved = member.address !== peer.address
    const sameMac = !moved && member.ifindex === peer.ifindex && sameBytes(member.mac, peer.mac)
    peer.address = member.address
    peer.ifindex = member.ifindex
    peer.mac = member.mac
    peer.vip = vip
    peer.ipv6 = ipv6 && { linkLocal, vip: ipv6 }
    peer.clients = imitatedClients(member.probe!)
    peer.tunnelPort = member.tunnelPort
    peer.refusesTunnel = member.probe!.refusesTunnel === true
    peer.paths[BY_MAC] = byMac ? ((sameMac ? peer.paths[BY_MAC] : undefined) ?? new PathHealth(nowMs)) : undefined
    peer.paths[BY_IPIP] = byIpip ? ((moved ? undefined : peer.paths[BY_IPIP]) ?? new PathHealth(nowMs)) : undefined
    peer.paths[BY_NAT] =
      byNat === true ? ((sameMac ? peer.paths[BY_NAT] : undefined) ?? new PathHealth(nowMs)) : undefined
    peer.mtu.setLink(linkMtu)
    for (const pathType of PATH_TYPES) this.#note(peer, pathType, peer.paths[pathType])
    this.#noteMtu(peer)
  }

  #changeStatus(peer: Peer, status: Peer['status'], nowMs: number): void {
    for (const pathType of PATH_TYPES) {
      if (status !== undefined) peer.paths[pathType]?.hurry(nowMs)
      // A path that was down because its peer was dead is not flapping, so the first reply may open it again.
      else if (peer.status === 'dead' && peer.paths[pathType]?.isSuspect === true) peer.paths[pathType] = undefined
    }
    peer.status = status
    peer.activeMs = nowMs
  }

  #forget({ index }: Peer): void {
    this.#peers.delete(index)
    this.tunnelMtu[index] = UNLIMITED
    this.#clear(index, 0)
  }

  // ── probes and replies ─────────────────────────────────────────────────────────────────────────────────────────

  #ask(peer: Peer, pathType: PathType, health: PathHealth, jitter: number, nowMs: number): OutgoingProbe {
    const isSpare = this.#isSpare(peer.paths, pathType)
    const crowd = Math.max(1, this.#peers.size / PROBES_PER_SECOND)
    const intervalMs = isSpare ? SPARE_INTERVAL_MS : this.#intervalMs(peer, nowMs)
    const isJoint = intervalMs === IDLE_INTERVAL_MS && this.#isSlowed(nowMs)
    const sequence = health.sent(nowMs, isJoint ? intervalMs : intervalMs * crowd * jitter)
    // The first step shows that a daemon listens. Another host's stack would answer a client probe with an ICMP error.
    if (health.isSuspect) return this.#probe(peer, pathType, { flags: PROBE_ALL_PATHS, sequence })
    return this.#probe(peer, pathType, { sequence, origin: peer.clients[sequence % peer.clients.length] ?? AS_NODE })
  }

  #isSpare(paths: Peer['paths'], pathType: PathType): boolean {
    const mac = paths[BY_MAC]
    if (mac === undefined || paths[BY_IPIP]?.isSuspect !== false) return false
    return pathType === BY_IPIP ? !mac.isSuspect : filterOf(mac) !== AS_NODE
  }

  #intervalMs({ status, activeMs, paths }: Peer, nowMs: number): number {
    if (status === 'dead' && nowMs - activeMs >= DEAD_QUIET_MS) return UNUSED_INTERVAL_MAX_MS
    if (this.#isUsed || status !== undefined) return INTERVAL_MS
    const hasSuspectPath = PATH_TYPES.some((pathType) => paths[pathType]?.isSuspect && !this.#isSpare(paths, pathType))
    const isIdle = nowMs >= this.#idleFromMs && !hasSuspectPath
    return Math.max(this.#unusedIntervalMs, isIdle ? IDLE_INTERVAL_MS : 0)
  }

  get #unusedIntervalMs(): number {
    const allMs = (1_000 * this.#peers.size) / UNUSED_PROBES_PER_SECOND
    return Math.min(UNUSED_INTERVAL_MAX_MS, Math.max(INTERVAL_MS, allMs))
  }

  #hasFlows({ index }: Peer): boolean {
    return this.#options.flowsByMember.some((flows) => flows[index]! > 0)
  }

  /**
   * Sends the MTU probes that are due, on routed paths only. On a shared L2 segment, packets are forwarded at their
   * original size.
   */
  #askSizes(peer: Peer, departures: OutgoingProbe[], nowMs: number): void {
    const pathType = peer.paths[BY_NAT] === undefined ? BY_IPIP : BY_NAT
    if (peer.paths[pathType]?.state !== PATH_UP || (pathType === BY_NAT && peer.ifindex !== 0)) return
    const inUse = this.#hasFlows(peer) && peer.paths[BY_MAC]?.state !== PATH_UP
    for (const wireBytes of peer.mtu.due(nowMs, inUse)) {
      departures.push(this.#probe(peer, pathType, { flags: PROBE_SIZE, sequence: ++peer.sizeSequence, wireBytes }))
    }
    this.#noteMtu(peer)
    if (nowMs < this.#idleFromMs || peer.mtu.isSearching) this.#dueMs = Math.min(this.#dueMs, nowMs + MTU_CHECK_MS)
  }

  #probe(
    peer: Peer,
    pathType: PathType,
    { flags = 0, nonce = this.#options.nonce, sequence = 0, wireBytes = 0, origin = AS_NODE }: Partial<PathProbe>,
  ): OutgoingProbe {
    const { routing } = this.#options
    const key = this.#keys[0]!
    this.#values[COUNTER.pathProbesSent]!++
    const fields = { flags: flags | FLAG_BY_PATH[pathType], nonce, sequence, wireBytes, origin }
    const target = pathType === BY_NAT ? peer.address : destinationOf(peer, origin)
    return {
      member: peer.index,
      way: pathType,
      packet: writePathProbe(key, fields, routing.ownAddress, peer.address, target),
    }
  }

  #answer(peer: Peer, vip: number | Ipv6Ends, nowMs: number): readonly OutgoingProbe[] {
    const { flags, origin } = this.#read
    const limit = peer.replyLimits.getOrInsertComputed(origin, () => new TokenBucket(ANSWERS_PER_SECOND, ANSWERS_BURST))
    if (!limit.take(nowMs)) return this.#refuse()
    const { routing } = this.#options
    const key = this.#keys[0]!
    const fields = { ...this.#read, flags: flags | PROBE_REPLY }
    const direct = writePathProbe(key, fields, routing.ownAddress, peer.address, peer.address)
    const replyByPath = (pathType: PathType): OutgoingProbe => ({
      member: peer.index,
      way: pathType,
      packet: pathType === BY_NAT ? direct : writePathProbe(key, fields, routing.ownAddress, peer.address, vip),
    })
    // The peer has just reached us, so probe again any path to it that is not up.
    for (const health of peer.paths) {
      if (health === undefined || health.state === PATH_UP || filterOf(health) !== AS_NODE) continue
      health.hurry(nowMs)
      this.#dueMs = Math.min(this.#dueMs, health.dueMs)
    }
    if (this.#isSlowed(nowMs)) this.#joinPeer(nowMs)
    const best = PATH_TYPES.find((pathType) => peer.paths[pathType]?.isSuspect === false)
    if (best !== undefined && (flags & PROBE_ALL_PATHS) === 0) {
      this.#values[COUNTER.pathAnswersSent]!++
      return [replyByPath(best)]
    }
    const answers: OutgoingProbe[] = PATH_TYPES.filter((pathType) => peer.paths[pathType] !== undefined).map(
      replyByPath,
    )
    // Also reply by normal routing, with two exceptions: a routed `nat` path already uses normal routing, and a peer
    // without IPv4 (address in 0.0.0.0/8) cannot be reached by it.
    if ((peer.paths[BY_NAT] === undefined || peer.ifindex !== 0) && peer.address > 0x00ff_ffff) {
      answers.push({ member: peer.index, way: DIRECT, packet: direct })
    }
    this.#values[COUNTER.pathAnswersSent]! += answers.length
    return answers
  }

  #recordArrival({ arrivals }: Peer): readonly OutgoingProbe[] {
    const { nonce: run, sequence: position } = this.#read
    if (position >= TEST_PROBES_MAX) return this.#refuse()
    arrivals.set(run, (arrivals.get(run) ?? 0) | (1 << position))
    if (arrivals.size > TEST_RUNS_MAX) arrivals.delete(arrivals.keys().next().value!)
    return NOTHING
  }

  #refuse(): readonly OutgoingProbe[] {
    this.#values[COUNTER.pathProbesRefused]!++
    return NOTHING
  }

  #isFresh({ lastAnswerMs }: PathHealth, nowMs: number): boolean {
    return nowMs - lastAnswerMs < INTERVAL_MS
  }

  // ── state shared with the control plane ────────────────────────────────────────────────────────────────────────

  #note({ index }: Peer, pathType: PathType, health: PathHealth | undefined): void {
    const slot = PATH_TYPE_COUNT * index + pathType
    const state = health?.state ?? 0
    // The reader does not lock. In this order, it never pairs a new reply with the start of an earlier series.
    this.#shared.answeringSinceMs[slot] = health?.answeringSinceMs ?? 0
    this.#shared.lostSinceMs[slot] = health?.lostSinceMs ?? 0
    fence(this.#shared)
    this.#shared.lastAnswerMs[slot] = health?.lastAnswerMs ?? 0
    this.#shared.rttMicros[slot] = (health?.rttMs ?? 0) * 1_000
    const wasOverdue = this.#shared.leastRttMicros[slot] === OVERDUE_MICROS
    const leastMicros = health?.isOverdue === true ? OVERDUE_MICROS : (health?.leastRttMs ?? 0) * 1_000
    this.#shared.leastRttMicros[slot] = leastMicros
    if (wasOverdue !== (leastMicros === OVERDUE_MICROS)) Atomics.add(this.#shared.version, 0, 1)
    const filtered = filterOf(health)
    if (this.#shared.state[slot] === state && this.#shared.filtered[slot] === filtered) return
    this.#shared.filtered[slot] = filtered
    Atomics.store(this.#shared.state, slot, state)
    this.#values[COUNTER.pathChanges]!++
    Atomics.add(this.#shared.version, 0, 1)
  }

  #noteMtu({ index, mtu }: Peer): void {
    if (this.#shared.tunnelMtu[index] === mtu.value) return
    this.tunnelMtu[index] = mtu.value
    this.#shared.tunnelMtu[index] = mtu.value
    this.#values[COUNTER.pathChanges]!++
    Atomics.add(this.#shared.version, 0, 1)
  }

  #clear(index: number, generation: number): void {
    for (const pathType of PATH_TYPES) {
      const slot = PATH_TYPE_COUNT * index + pathType
      this.#shared.state[slot] = 0
      this.#shared.filtered[slot] = 0
      this.#shared.lastAnswerMs[slot] = 0
      this.#shared.answeringSinceMs[slot] = 0
      this.#shared.lostSinceMs[slot] = 0
      this.#shared.rttMicros[slot] = 0
      this.#shared.leastRttMicros[slot] = 0
    }
    this.#shared.tunnelMtu[index] = 0
    Atomics.store(this.#shared.generation, index, generation)
    Atomics.add(this.#shared.version, 0, 1)
  }
}

function destinationOf({ vip, ipv6 }: Peer, origin: ProbeOrigin): number | Ipv6Ends {
  return origin === AS_IPV6_CLIENT || vip === 0 ? (ipv6 ?? vip) : vip
}

function filterOf(health: PathHealth | undefined): ProbeOrigin {
  return health?.state === PATH_DOWN ? health.filtered : AS_NODE
}

function pathTypeOf(flags: number): PathType {
  if ((flags & PROBE_NAT) !== 0) return BY_NAT
  return (flags & PROBE_IPIP) === 0 ? BY_MAC : BY_IPIP
}

function sameBytes(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && a.every((byte, i) => byte === b[i])
}
