/**
 * Runs the real floating IP failover of several nodes in virtual time. Gossip, the provider's network and its API are
 * simulated; test/integration has the same scenarios with packets.
 */
import { setImmediate as settle } from 'node:timers/promises'
import type { FilteredAddress } from '../../../../../datapath/kernel/floating-filter.ts'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import { NodeError } from '../../../../../node/base/errors.ts'
import type { RecordedEvent } from '../../../../../node/base/event-log.ts'
import { FloatingIps } from '../../../../../node/features/ownership/floating-ips/floating-ips.ts'
import type { Assignments, FloatingIpProvider } from '../../../../../node/host/floating-ips/provider.ts'
import type { SavedState } from '../../../../../node/features/ownership/floating-ips/saved-state.ts'
import { AddressLocked, RateLimited } from '../../../../../node/host/provider-api/errors.ts'
import { receiverOf } from '../../../../../node/state/floating-ips.ts'
import { memberOf } from '../../../members.ts'

export const VIP = '203.0.113.10'
/** One step is also the delay of gossip and of each API request. */
const STEP_MS = 100
const DEAD_MS = 1_900
const LEASE_MS = 10_000
const POLL_MS = 750

export interface CloudOptions {
  nodes?: number
  addresses?: string[]
  moveMs?: number
  /** Whether the API confirms a move before it takes effect, and has no lock. */
  confirmsEarly?: boolean
  hasHairpin?: boolean
  hasClients?: boolean
  /** An anchor that all addresses share. */
  anchor?: string
}

export type Fault = 'expired' | 'read-only' | 'rate-limited' | 'locked' | 'foreign' | 'ineffective'

export class SimulatedNode {
  readonly name: string
  record: MemberRecord
  /** This node's view of its peers, with the time at which it last heard each. */
  readonly peers = new Map<string, Member & { heardMs: number }>()
  failover: FloatingIps | undefined
  saved: SavedState | undefined
  isPowered = true
  /** Nodes gossip only with those on the same side. */
  side = 0
  fault: Fault | undefined
  isUnjoined = false
  startedMs = 0
  filtered: readonly FilteredAddress[] = []
  readonly arrivals = new Map<string, 'client' | 'probe'>()
  readonly events: RecordedEvent[] = []
  readonly synced = new Set<string>()

  constructor(name: string, accepts: string[]) {
    this.name = name
    this.record = memberOf(name, { accepts }).record
  }

  get members(): Member[] {
    return [{ ...memberOf(this.name), record: this.record, self: true }, ...this.peers.values()]
  }

  drain(draining = true): void {
    this.record = { ...this.record, draining }
  }

  /** Name of the node to which this node sends replies from an address. */
  repliesVia(address = VIP): string {
    return receiverOf(address, this.members)?.record.name ?? this.name
  }
}

export class SimulatedCloud {
  nowMs = 0
  readonly nodes: SimulatedNode[]
  /** By address: the server that the API shows, and the one that gets the packets. */
  readonly shown = new Map<string, string | undefined>()
  readonly routed = new Map<string, string | undefined>()
  readonly requests: number[] = []
  readonly moves: { atMs: number; address: string; server: string }[] = []
  readonly #options: Required<Omit<CloudOptions, 'anchor'>> & CloudOptions
  readonly #locked = new Set<string>()
  readonly #reassignedMs = new Map<string, number>()
  #timers: { atMs: number; run: () => void }[] = []

  constructor(options: CloudOptions = {}) {
    const defaults = { nodes: 2, addresses: [VIP], moveMs: 6_000 }
    this.#options = { ...defaults, confirmsEarly: false, hasHairpin: true, hasClients: true, ...options }
    const { nodes, addresses } = this.#options
    this.nodes = Array.from({ length: nodes }, (_, i) => new SimulatedNode(`h${i + 1}`, addresses))
    for (const node of this.nodes) this.start(node)
  }

  /** Returns a cluster whose addresses have arrived at their first owners, with empty logs. */
  static async settled(options: CloudOptions = {}): Promise<SimulatedCloud> {
    const cloud = new SimulatedCloud(options)
    await cloud.run(30_000 + cloud.#options.moveMs)
    for (const node of cloud.nodes) node.events.length = 0
    cloud.moves.length = 0
    cloud.requests.length = 0
    return cloud
  }

  receiver(address = VIP): SimulatedNode {
    return this.nodes.find(({ name }) => name === this.routed.get(address))!
  }

  get running(): SimulatedNode[] {
    return this.nodes.filter(({ failover }) => failover !== undefined)
  }

  /** Names of the running nodes that claim an address. */
  owners(address = VIP): string[] {
    const claims = ({ record }: SimulatedNode) =>
      record.floatingIps!.addresses.some((one) => one.address === address && one.epoch > 0)
    return this.running.filter(claims).map(({ name }) => name)
  }

  get warnings(): string[] {
    return this.running.flatMap(({ failover }) => failover!.warnings)
  }

  /** Assigns an address as the operator would. */
  reassign(server: string | undefined, address = VIP): void {
    this.shown.set(address, server)
    this.routed.set(address, server)
    this.#reassignedMs.set(address, this.nowMs)
  }

  kill(node: SimulatedNode): void {
    node.failover?.close()
    node.failover = undefined
  }

  cutPower(node: SimulatedNode): void {
    this.kill(node)
    node.isPowered = false
    node.saved = undefined
  }

  start(node: SimulatedNode): void {
    const { addresses, anchor } = this.#options
    const fresh = addresses.map((address) => ({ address, epoch: 0, isReady: false, isAssigned: false }))
    const initial = node.saved ?? { record: { addresses: fresh }, takeovers: {} }
    const anchors = anchor === undefined ? undefined : Object.fromEntries(addresses.map((one) => [one, anchor]))
    Object.assign(node, { isPowered: true, startedMs: this.nowMs })
    node.record = { ...node.record, floatingIps: initial.record }
    for (const peer of node.peers.values()) {
      Object.assign(peer, { status: 'dead', statusSinceMs: -Infinity, metAt: undefined, deadReason: undefined })
    }
    node.failover = new FloatingIps({
      settings: { provider: 'hook', addresses, anchors, keyFile: '/', moveTimeoutMs: 120_000 },
      nodeAddress: node.record.gossipAddress,
      self: node.record.id,
      initial,
      open: () => Promise.resolve(this.#provider(node)),
      identity: () => ({ name: node.name, addresses: [], macs: [] }),
      view() {
        const { members } = node
        return {
          members,
          self: members[0]!,
          isActive: true,
          isRestarting: ({ deadReason, statusSinceMs }) =>
            deadReason === 'daemon-only' && now() - statusSinceMs < LEASE_MS,
          isAwaiting: now() - node.startedMs < LEASE_MS,
          isUnjoined: node.isUnjoined,
          canServe: () => true,
        }
      },
      filter: {
        set: (filtered) => void (node.filtered = filtered),
        takeArrivals(position) {
          const kind = node.arrivals.get(addresses[position]!)
          node.arrivals.delete(addresses[position]!)
          return { hasArrived: kind !== undefined, hasProbeArrived: kind === 'probe' }
        },
      },
      probe: (address) => void (this.#options.hasHairpin && this.#deliver(address, 'probe')),
      handoff: {
        begin: (address) => node.synced.add(address),
        end: (address) => node.synced.delete(address),
        repeat() {},
        isPulledFromAll: () => true,
      },
      publish(state) {
        node.saved = state
        node.record = { ...node.record, floatingIps: state.record }
      },
      record: (event) => node.events.push(event),
      nowMs: () => this.nowMs,
    })
    const now = (): number => this.nowMs
  }

  /** @param each called after every step */
  async run(ms: number, each?: () => void): Promise<void> {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs;) {
      this.nowMs += STEP_MS
      this.#gossip()
      const due = this.#timers.filter(({ atMs }) => atMs <= this.nowMs)
      this.#timers = this.#timers.filter((timer) => !due.includes(timer))
      for (const { run } of due) run()
      if (due.length > 0) await settle()
      if (this.#options.hasClients) for (const address of this.#options.addresses) this.#deliver(address, 'client')
      for (const { failover } of this.nodes) failover?.tick()
      await Promise.resolve()
      each?.()
    }
  }

  #deliver(address: string, kind: 'client' | 'probe'): void {
    const node = this.receiver(address) as SimulatedNode | undefined
    if (node?.isPowered !== true || node.arrivals.get(address) === 'probe') return
    const isRewritten = node.filtered.some((one) => one.address === address && one.anchor !== undefined)
    if (this.#options.anchor === undefined || isRewritten) node.arrivals.set(address, kind)
  }

  #gossip(): void {
    const { nowMs } = this
    for (const node of this.running) {
      for (const other of this.nodes) {
        if (other === node) continue
        const known = node.peers.get(other.name)
        if (other.failover !== undefined && other.side === node.side) {
          const heard = { record: other.record, status: 'alive', heardMs: nowMs, metAt: 'here' } as const
          node.peers.set(other.name, Object.assign(known ?? memberOf(other.name), heard))
        } else if (known?.status === 'alive' && nowMs - known.heardMs >= DEAD_MS) {
          const deadReason = other.isPowered && other.side === node.side ? 'daemon-only' : undefined
          Object.assign(known, { status: 'dead', statusSinceMs: nowMs, deadReason })
        }
      }
    }
  }

  #after(ms: number): Promise<void> {
    return new Promise((run) => this.#timers.push({ atMs: this.nowMs + ms, run }))
  }

  #provider(node: SimulatedNode): FloatingIpProvider {
    const request = async (): Promise<void> => {
      this.requests.push(this.nowMs)
      await this.#after(STEP_MS)
      if (node.fault === 'expired') throw new NodeError('E_PROVIDER_API', 'the token has expired')
      if (node.fault === 'rate-limited') throw new RateLimited('the provider', 60_000)
    }
    return {
      check: () => Promise.resolve(false),
      identify: ({ name }) => request().then(() => name),
      current: async (): Promise<Assignments> => {
        await request()
        const missing = new NodeError('E_PROVIDER_API', 'the project has no such address')
        const of = (address: string) => (node.fault === 'foreign' ? missing : { server: this.shown.get(address) })
        return { byAddress: new Map(this.#options.addresses.map((address) => [address, of(address)])), requests: 1 }
      },
      assign: async (address, server, signal) => {
        await request()
        if (node.fault === 'read-only') throw new NodeError('E_PROVIDER_API', 'the token may only read')
        if (node.fault === 'locked' || this.#locked.has(address)) throw new AddressLocked('the provider', address)
        this.moves.push({ atMs: this.nowMs, address, server })
        if (node.fault === 'ineffective') node.fault = undefined
        else this.#move(address, server)
        while (this.#locked.has(address)) {
          await this.#after(POLL_MS)
          signal.throwIfAborted()
          this.requests.push(this.nowMs)
        }
      },
    }
  }

  #move(address: string, server: string): void {
    const { confirmsEarly, moveMs } = this.#options
    if (confirmsEarly) this.shown.set(address, server)
    else this.#locked.add(address)
    const startedMs = this.nowMs
    const run = (): void => {
      this.#locked.delete(address)
      if ((this.#reassignedMs.get(address) ?? -1) >= startedMs) return
      this.routed.set(address, server)
      if (!confirmsEarly) this.shown.set(address, server)
    }
    this.#timers.push({ atMs: this.nowMs + moveMs, run })
  }
}
