/**
 * Selects the connections in the flow table that the failure of a peer leaves waiting, for `endConnections`:
 *
 *   a backend node is gone    Its clients. The datapath resets them at once (rules/dead-flows.ts), but a RST can be
 *                             lost or have an outdated number.
 *   an entry node is gone     In node-IP mode, the local sockets of its clients, since no other node can send from its
 *                             IP. The datapath answers their challenge ACKs with a RST (rules/node-ip-mode.ts), which
 *                             also works for containers. After a reboot, only the older sockets.
 *   a peer has stopped        The local sockets of the clients on that peer, which may have been reset without a RST.
 *   or rebooted
 *   a partition has healed    All local connections, whose clients may have been reset or have timed out meanwhile. In
 *                             node-IP mode also the redirected ones, which their backend nodes may have closed.
 */
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { isIpv6Number } from '../../../../system/ip/ipv6-number.ts'
import type { SocketScope } from '../../../../system/sockets/local-sockets.ts'
import { SUSPICION_MIN_MS } from '../../../base/constants.ts'
import type { Logger } from '../../../base/log.ts'
import { entryNodeOf, type Vip } from '../../../state/claims.ts'
import type { ClusterState, KnownMember } from '../../../state/cluster-state.ts'
import { hasStopped } from '../../../state/own-record.ts'
import type { Connections, FlowSelection } from './connections.ts'
import type { ConnectionSelector, EndConnections, EndedConnections } from './end-connections.ts'

/**
 * If this node has suspected a peer for at least this long, that peer may have declared this node dead. The value is
 * below `SUSPICION_MIN_MS`, the peer's minimum wait, because the peer's suspicion may have started earlier.
 */
const SUSPECTED_MS = SUSPICION_MIN_MS / 2

export type PeerState = Pick<ClusterState, 'members' | 'existing' | 'isStale' | 'isAwaiting' | 'nowMs'> & {
  addresses: readonly Vip[]
  known: readonly Pick<KnownMember, 'id' | 'index' | 'generation' | 'member'>[]
  engine: Pick<ClusterState['engine'], 'flowsByMember'>
}

/** One boot of a peer's host. */
interface Boot {
  id: string
  bootId: string
}

/** Returns what has become of a host's sockets. A host that is `down` may still return from a partition with them. */
export function fateOf(state: PeerState, { id, bootId }: Boot): 'serving' | 'unknown' | 'down' | 'lost' {
  const member = state.members.find(({ record }) => record.id === id)
  if (member === undefined) return state.isAwaiting ? 'unknown' : 'lost'
  if (member.record.bootId !== bootId || hasStopped(member)) return 'lost'
  const existing = state.existing(id)
  if (state.isStale || existing === 'hold') return 'unknown'
  return existing === 'reset' ? 'down' : 'serving'
}

/** Returns the verdict on the connections that a host served. `lost` and `serving` are final. */
export function verdictOn(clusterState: () => PeerState, boot: Boot): NonNullable<ConnectionSelector['verdict']> {
  let fate = fateOf(clusterState(), boot)
  return () => {
    if (fate === 'unknown' || fate === 'down') fate = fateOf(clusterState(), boot)
    return fate === 'serving' ? 'keep' : fate === 'unknown' ? 'wait' : 'end'
  }
}

export interface PeerFailuresOptions {
  clusterState: () => PeerState
  connections: Pick<Connections, 'local'>
  endConnections: EndConnections
  /** Returns the scope of the sockets whose clients connect through an alias address. */
  socketsAt: (alias: string) => SocketScope
  log: Pick<Logger, 'info' | 'warn'>
}

export class PeerFailures {
  readonly #options: PeerFailuresOptions
  /** Ids of the peers to which flows are not forwarded. */
  #backends = new Set<string>()
  /** By alias address. `aliveMs` is the latest time at which the node was alive with this boot id. */
  #entryNodes = new Map<string, { bootId: string; aliveMs: number; isGone: boolean }>()
  /** The boot ids of the running peers that send their local clients to other nodes, by id. */
  #running = new Map<string, string>()
  /** The unresponsive peers, by id. */
  #outages = new Map<string, { bootId: string; sinceMs: number; isDead: boolean }>()
  /** The running verification, and the start of the earliest outage that it follows. */
  #verification: { outageMs: number } | undefined

  constructor(options: PeerFailuresOptions) {
    this.#options = options
  }

  /** Call it with every new cluster state. */
  follow(state: PeerState): void {
    this.#followOutages(state)
    if (state.isStale) return
    this.#followBackends(state)
    this.#followEntryNodes(state)
    this.#followClientHosts(state)
  }

  #followClientHosts({ members }: PeerState): void {
    const before = this.#running
    this.#running = new Map()
    for (const member of members) {
      const { id, bootId, localClients } = member.record
      if (member.self || !(localClients === true || before.has(id))) continue
      if (!hasStopped(member)) this.#running.set(id, bootId)
      if (!before.has(id) || before.get(id) === this.#running.get(id)) continue
      const sources = new Set(member.record.attachments.map(({ address }) => ipNumber(address)))
      // A peer does not advertise its IPv6 addresses, and a challenge harms no other client.
      const matches: FlowSelection['matches'] = ({ client }, i) => sources.has(client[i]!) || isIpv6Number(client[i]!)
      void this.#end({ reason: 'unverified', flows: { ...this.#options.connections.local, active: true, matches } })
    }
  }

  /** Selects the flows while they are held, because the datapath closes their entries at the verdict. */
  #followBackends({ known, existing, engine: datapath }: PeerState): void {
    const failed = known.filter(({ id }) => existing(id) !== 'forward')
    for (const { id, index, generation, member } of failed) {
      if (this.#backends.has(id) || !datapath.flowsByMember[index]) continue
      const verdict = verdictOn(this.#options.clusterState, member.record)
      void this.#end({ reason: 'server-gone', flows: { destination: { index, generation }, active: true }, verdict })
    }
    this.#backends = new Set(failed.map(({ id }) => id))
  }

  #followEntryNodes({ addresses, existing, nowMs }: PeerState): void {
    const before = this.#entryNodes
    this.#entryNodes = new Map()
    for (const vip of addresses) {
      const node = entryNodeOf(vip)
      if (node === undefined || node.self) continue
      const { bootId, name } = node.record
      const last = before.get(vip.address)
      const aliveMs = node.status === 'alive' ? nowMs : (last?.aliveMs ?? -Infinity)
      const isGone = vip.preferredOwners.every((member) => hasStopped(member) || existing(member.record.id) === 'reset')
      this.#entryNodes.set(vip.address, { bootId, aliveMs, isGone })
      if (isGone && last?.isGone !== true)
        void this.#closeSockets(vip.address, name, nowMs, vip.preferredOwners.every(hasStopped))
      else if (last !== undefined && last.bootId !== bootId)
        void this.#closeSockets(vip.address, name, last.aliveMs, true)
    }
  }

  /** @param isFinal false if the entry node may return from a partition. Its remaining connections then continue. */
  async #closeSockets(alias: string, member: string, toMs: number, isFinal: boolean): Promise<void> {
    const { connections, socketsAt, log } = this.#options
    const result = await this.#end({
      reason: 'entry-node-gone',
      flows: { ...connections.local, vip: ipNumber(alias), active: true, created: { fromMs: -Infinity, toMs } },
      sockets: socketsAt(alias),
      verdict: () => (isFinal || this.#entryNodes.get(alias)?.isGone === true ? 'end' : 'keep'),
    })
    if (result === undefined || result.selected === 0) return
    log.info(
      { event: 'entry-node-gone', member, connections: result.selected },
      'closing the connections of an entry node',
    )
  }

  #followOutages(state: PeerState): void {
    const { members, nowMs } = state
    const before = this.#outages
    let outageMs = Infinity
    this.#outages = new Map()
    for (const { record, status, deadReason, self } of members) {
      const outage = before.get(record.id)
      if (!self && (status === 'suspect' || (status === 'dead' && deadReason !== 'daemon-only'))) {
        const { bootId, sinceMs } = outage ?? { bootId: record.bootId, sinceMs: nowMs }
        this.#outages.set(record.id, { bootId, sinceMs, isDead: status === 'dead' || outage?.isDead === true })
      } else if (status === 'alive' && outage?.bootId === record.bootId) {
        if (outage.isDead || nowMs - outage.sinceMs >= SUSPECTED_MS) outageMs = Math.min(outageMs, outage.sinceMs)
      }
    }
    if (outageMs < Infinity) void this.#verify(state, Math.min(outageMs, this.#verification?.outageMs ?? Infinity))
  }

  /** Replaces the running verification. */
  async #verify({ addresses, nowMs }: PeerState, outageMs: number): Promise<void> {
    const { local } = this.#options.connections
    const verification = (this.#verification = { outageMs })
    const redirected = addresses
      .filter((vip) => entryNodeOf(vip)?.self)
      .map(({ address }): FlowSelection => ({
        vip: ipNumber(address),
        states: ['established', 'fin'],
        // A backend node's report that a flow has ended can arrive before the first probe.
        matches: ({ destination, isActive, createdMs, seenMs }, i) =>
          destination[i] !== local.destination!.index &&
          (isActive[i] === 1 || (createdMs[i]! <= nowMs && seenMs[i]! >= outageMs)),
      }))
    const verdict = () => (this.#verification === verification ? 'end' : 'keep')
    const all: FlowSelection[] = [{ ...local, active: true }, ...redirected]
    await Promise.all(all.map(async (flows) => (await this.#end({ reason: 'unverified', flows, verdict }))?.finished))
    if (this.#verification === verification) this.#verification = undefined
  }

  #end(selector: ConnectionSelector): Promise<EndedConnections | undefined> {
    const { endConnections, log } = this.#options
    return endConnections(selector).catch((error: unknown): undefined => {
      log.warn({ event: 'clients-told', error }, "failed to list a failed peer's connections")
    })
  }
}
