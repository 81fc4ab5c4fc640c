/**
 * DNS failover in virtual time. Each node runs the daemon's `DnsUpdates`. Failure detection, the network and the DNS
 * provider are modeled: a peer becomes suspect and dead after a delay, and a request can be applied long after its
 * sender has given up.
 */
import { setImmediate as settle } from 'node:timers/promises'
import type { Member, MemberRecord } from '../../gossip/types.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import { dnsJson } from '../../node/features/ownership/dns/dns-status.ts'
import { DnsUpdates, type DnsClusterState, type DnsNetwork } from '../../node/features/ownership/dns/dns-updates.ts'
import { RecordConflict, sameAddresses, type DnsProvider, type RecordChange } from '../../node/host/dns/provider.ts'
import type { AddressReach } from '../../node/host/links/address-reach.ts'
import { Warnings } from '../../node/base/warnings.ts'
import { ServiceStore } from '../../node/state/services/store.ts'
import { serviceTableOf } from '../../node/state/services/table.ts'
import { memberOf } from '../node/members.ts'

const TICK_MS = 250
const REQUEST_TIMEOUT_MS = 5_000
const HOOK_TIMEOUT_MS = 30_000
const NAME = 'www.example.org'
const BASE =
  'name: h, nodeAddress: 10.1.0.1, publishNodeAddress: true, publishedRanges: [], services: [{ protocol: tcp, port: 80 }]'
const CONFIGS = {
  api: parseConfig(`{ ${BASE}, names: { provider: route53, records: [${NAME}], keyFile: /key } }`, 'c.yaml'),
  hook: parseConfig(`{ ${BASE}, hooks: { names: /hook } }`, 'c.yaml'),
}
const STORED = new ServiceStore(serviceTableOf(CONFIGS.api).all).current

interface PeerView {
  member: Member
  /** Times at which an unreachable peer becomes suspect and dead. */
  due?: { suspectMs: number; deadMs: number }
}

export class SimulatedNode {
  record: MemberRecord
  /** Address at which the host is really reachable. */
  address: string
  /** Nodes gossip only within their side of a partition. */
  side = 0
  /** Whether the partition also blocks the service port. */
  blocksPorts = true
  /** Whether the node runs a release that is no witness. It does not update DNS either. */
  isOlder = false
  /** What the host's kernel says about its address. Gossip continues, as over another address family. */
  reach: AddressReach = 'routed'
  /** Whether packets to and from the node's address are lost. Gossip continues. */
  isCutOff = false
  reachesClients = true
  reachesProvider = true
  daemon: DnsUpdates | undefined
  warnings = new Warnings()
  state: DnsClusterState | undefined
  readonly peers = new Map<SimulatedNode, PeerView>()

  constructor(number: number) {
    this.address = `203.0.113.${number}`
    this.record = memberOf(`h${number}`).record
    this.advertise(this.address)
  }

  get allWarnings(): string[] {
    return [...this.warnings.texts, ...(this.daemon?.warnings ?? [])]
  }

  advertise(address: string): void {
    this.change({ gossipAddress: address, own: [{ address, inner: address }] })
  }

  change(changes: Partial<MemberRecord>): void {
    this.record = { ...this.record, ...changes }
  }
}

export class DnsCluster {
  readonly nodes: SimulatedNode[]
  nowMs = 0
  /** The addresses in the DNS record. */
  record: readonly string[] = []
  readonly requests: { by: string; atMs: number; addresses?: readonly string[]; wasCanceled?: boolean }[] = []
  /** Returns the time after which a write is applied, if it is delayed. */
  delayMs: () => number | undefined = () => undefined
  /** Error with which the provider answers every request. */
  failure: Error | undefined
  /** Called after every step of the virtual clock. */
  onTick: () => void = () => undefined
  readonly #kind: keyof typeof CONFIGS
  readonly #random: () => number
  #timers: { atMs: number; run: () => void }[] = []

  constructor(size: number, kind: keyof typeof CONFIGS = 'api', random = () => 0.5) {
    this.nodes = Array.from({ length: size }, (_, i) => new SimulatedNode(i + 1))
    this.#kind = kind
    this.#random = random
  }

  /** The last numbers of the addresses in the record, such as `1 2 3`. */
  get listed(): string {
    return this.record
      .map((address) => address.split('.')[3]!)
      .toSorted()
      .join(' ')
  }

  get working(): string[] {
    return this.nodes.flatMap(({ daemon, reachesClients, address }) => (daemon && reachesClients ? [address] : []))
  }

  statusOf(node: SimulatedNode) {
    return dnsJson(node.state!)
  }

  /** Starts a daemon. It lists the peers of its previous run as dead. */
  start(node: SimulatedNode): void {
    const { names: _names, witnessed: _witnessed, ...record } = node.record
    node.record = { ...record, ...(!node.isOlder && { witnessed: [] }), incarnation: record.incarnation + 1 }
    for (const view of node.peers.values()) view.member = { ...view.member, status: 'dead', statusSinceMs: this.nowMs }
    node.warnings = new Warnings()
    node.daemon = new DnsUpdates({
      config: CONFIGS[this.#kind],
      record: {
        setDns({ names, witnessed }) {
          const fields = { ...(names.length > 0 && { names }), witnessed }
          const { names: before, witnessed: witnessedBefore } = node.record
          if (JSON.stringify(fields) !== JSON.stringify({ names: before, witnessed: witnessedBefore }))
            node.change(fields)
        },
      },
      membership: { identify: (endpoint, timeoutMs) => this.#identify(node, endpoint, timeoutMs) },
      warnings: node.warnings,
      eventLog: { record: () => undefined },
      now: () => this.nowMs,
      network: this.#networkOf(node),
    })
  }

  crash(node: SimulatedNode): void {
    node.daemon?.close()
    node.daemon = undefined
  }

  heal(): void {
    for (const node of this.nodes) Object.assign(node, { side: 0, reachesClients: true, reachesProvider: true })
  }

  async run(ms: number): Promise<void> {
    await settle()
    for (const endMs = this.nowMs + ms; this.nowMs < endMs;) {
      this.nowMs += TICK_MS
      const due = this.#timers.filter(({ atMs }) => atMs <= this.nowMs)
      this.#timers = this.#timers.filter(({ atMs }) => atMs > this.nowMs)
      for (const { run } of due) run()
      for (const node of this.nodes) if (!node.isOlder) node.daemon?.tick(this.#stateOf(node))
      // Lets the promises of the daemons continue.
      for (let turn = 0; turn < 8; turn++) await Promise.resolve()
      this.onTick()
    }
  }

  #after(ms: number, run: () => void): void {
    this.#timers.push({ atMs: this.nowMs + ms, run })
  }

  #later<Value>(ms: number, value: () => Value): Promise<Value> {
    return new Promise((resolve) => this.#after(ms, () => resolve(value())))
  }

  #isLinked(node: SimulatedNode, peer: SimulatedNode): boolean {
    return peer.daemon !== undefined && peer.side === node.side
  }

  #identify(node: SimulatedNode, endpoint: string, timeoutMs: number): Promise<string | undefined> {
    const isReached = (one: SimulatedNode) => this.#isLinked(node, one) && !node.isCutOff && !one.isCutOff
    const peer = this.nodes.find((one) => endpoint === `${one.address}:7600` && isReached(one))
    return this.#later(peer === undefined ? timeoutMs : 0, () => peer?.record.id)
  }

  #stateOf(node: SimulatedNode): DnsClusterState {
    const { nowMs } = this
    const linked = this.nodes.filter((peer) => this.#isLinked(node, peer))
    for (const peer of this.nodes) if (peer !== node) this.#observe(node, peer, linked.length)
    const self = memberOf('', {}, { self: true })
    self.record = node.record
    const members = [self, ...[...node.peers.values()].map(({ member }) => member)]
    const before = node.state
    const isSame = members.every(({ record, status }, i) => {
      return record === before?.members[i]?.record && status === before.members[i].status
    })
    node.state = {
      nowMs,
      config: CONFIGS.api,
      stored: STORED,
      members,
      addresses: members.map((member) => {
        const { gossipAddress: address } = member.record
        return { address, own: address, homes: [member], vipOwners: [member], gone: undefined, sinceMs: 0 }
      }),
      hasHealthyService: () => true,
      known: members.map((member) => ({
        member,
        isReturning: member.record.restartLeaseMs > 0,
      })),
      membershipState: isSame ? before!.membershipState : {},
      unsure: false,
      isAwaiting: false,
    }
    return node.state
  }

  #observe(node: SimulatedNode, peer: SimulatedNode, accusers: number): void {
    const { nowMs } = this
    const view = node.peers.get(peer)
    if (this.#isLinked(node, peer)) {
      const statusSinceMs = view?.member.status === 'alive' ? view.member.statusSinceMs : nowMs
      const member = { ...(view?.member ?? memberOf('')), status: 'alive' as const, statusSinceMs }
      node.peers.set(peer, { member: { ...member, record: peer.record, reportVersion: nowMs } })
    } else if (view !== undefined && view.member.status !== 'dead') {
      // A node without helpers probes its peers one after the other, and waits longer for a refutation.
      const slowness = accusers > 1 ? 1 : 2
      const suspectMs = nowMs + slowness * (200 + 600 * this.#random())
      view.due ??= { suspectMs, deadMs: suspectMs + 1_200 + slowness * 500 * this.#random() }
      const status = nowMs >= view.due.deadMs ? 'dead' : nowMs >= view.due.suspectMs ? 'suspect' : 'alive'
      if (status !== view.member.status) view.member = { ...view.member, status, accusers, statusSinceMs: nowMs }
    }
  }

  #networkOf(node: SimulatedNode): DnsNetwork {
    const read: DnsProvider['read'] = (signal) => {
      this.requests.push({ by: node.record.name, atMs: this.nowMs })
      return this.#request(node, signal, undefined, REQUEST_TIMEOUT_MS, () => ({
        sets: [
          { name: NAME, type: 'A' as const, ttlSeconds: 30, addresses: this.record },
          { name: NAME, type: 'AAAA' as const, ttlSeconds: 30, addresses: [] },
        ],
      }))
    }
    const write = (isHook: boolean) => (changes: readonly RecordChange[], signal: AbortSignal) => {
      const [{ before, addresses }] = changes as [RecordChange]
      const request = { by: node.record.name, atMs: this.nowMs, addresses, wasCanceled: false }
      this.requests.push(request)
      signal.addEventListener('abort', () => (request.wasCanceled = true))
      return this.#request(node, signal, this.delayMs(), isHook ? HOOK_TIMEOUT_MS : REQUEST_TIMEOUT_MS, () => {
        if (!isHook && !sameAddresses(before.addresses, this.record)) throw new RecordConflict('the provider', NAME)
        this.record = addresses
      })
    }
    return {
      openProvider: async () => ({ ttlSeconds: 30, read, write: write(false) }),
      hookProvider: () => ({ ttlSeconds: 0, write: write(true) }),
      readAddressReach: () => node.reach,
      isAnyPortOpen: (hosts) => {
        const isOpen = this.nodes.some((peer) => {
          const isBlocked = peer.side !== node.side && (peer.blocksPorts || node.blocksPorts)
          return hosts.includes(peer.address) && peer.daemon !== undefined && !isBlocked
        })
        return this.#later(isOpen ? 0 : 1_500, () => isOpen)
      },
    }
  }

  /** A request that has left its sender is applied even if the sender cancels it or times out. */
  #request<Result>(
    node: SimulatedNode,
    signal: AbortSignal,
    delayMs: number | undefined,
    timeoutMs: number,
    apply: () => Result,
  ): Promise<Result> {
    return new Promise((resolve, reject) => {
      signal.addEventListener('abort', () => reject(new Error('canceled')))
      if (delayMs !== undefined || !node.reachesProvider) this.#after(timeoutMs, () => reject(new Error('timed out')))
      if (!node.reachesProvider) return
      this.#after(delayMs ?? 400 * this.#random(), () => {
        try {
          if (this.failure !== undefined) throw this.failure
          resolve(apply())
        } catch (error) {
          reject(error)
        }
      })
    })
  }
}
