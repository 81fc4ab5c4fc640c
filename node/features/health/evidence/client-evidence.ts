/**
 * Collects the evidence of whether clients get answers, for each address and service (docs/design/evidence.md).
 *
 *   handshake counts ─▶ tcp-evidence ─┬─▶ traffic-log ─▶ entry-reports ─▶ peers
 *   UDP samples ──────▶ udp-evidence ─┘        │
 *   probes of peers ──▶ address-probes ────────┴─▶ verdicts ─▶ conditions, status
 */
import type { HandshakeCounts } from '../../../../datapath/datapath.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { Memo } from '../../../base/memo.ts'
import type { EvidenceJson } from '../../../base/schema/evidence-api.ts'
import { shownAddress } from '../../../state/claims.ts'
import type { ClusterState } from '../../../state/cluster-state.ts'
import { aliasNumbersByNodeIp } from '../../../state/own-record.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import type { Outcome } from '../../../../datapath/delivery/routes.ts'
import type { Service } from '../../../state/services/service.ts'
import type { Diagnosis } from '../ejection/diagnosis.ts'
import { serviceOfRow } from '../ejection/ejector.ts'
import { AddressProbes } from './address-probes.ts'
import { Arrivals } from './arrivals.ts'
import type { ClientRoutes } from '../../reachability/client-routes.ts'
import { EntryReports } from './entry-reports.ts'
import {
  answerPeers,
  askPeer,
  BATCH_MAX,
  PROBE_QUERY,
  SERVER_QUERY,
  TRAFFIC_QUERY,
  type Asking,
  type ServerFinding,
  type ServerRequest,
} from './messages.ts'
import { MovedAddresses } from './moved-addresses.ts'
import { entryNodeOf, isRunning, probersOf } from './probe-plan.ts'
import type { Prober } from '../../reachability/prober.ts'
import { inspectServer } from './server-inspection.ts'
import { TcpEvidence } from './tcp-evidence.ts'
import { TrafficLog } from './traffic-log.ts'
import { UdpEvidence, type UdpSample } from './udp-evidence.ts'
import { BY_PROBE, evidenceJson, probeConditions, type Collected } from './verdicts.ts'

/** Maximum number of conditions, so that an outage of 1,024 services does not crowd out the others. */
const CONDITIONS_MAX = 16

/** A SYN as it would arrive from a client. */
export interface InjectedSyn {
  service: Service
  port: number
  /** A VIP or alias address. */
  address: string
  client: string
  /** The interface on which clients reach a VIP, if it is known. */
  ifindex: number | undefined
}

export interface ClientEvidenceOptions {
  clusterState: () => ClusterState
  membership: Asking
  prober: Prober
  routes: ClientRoutes
  diagnosis: Pick<Diagnosis, 'stageOf' | 'listSockets'>
  /** Resolves with undefined if the outcome cannot be observed. */
  inject: (syn: InjectedSyn) => Promise<Outcome | undefined>
  nowMs: () => number
}

export class ClientEvidence {
  readonly #options: ClientEvidenceOptions
  readonly #traffic = new TrafficLog()
  readonly #arrivals = new Arrivals(this.#traffic)
  readonly #udp = new UdpEvidence()
  readonly #tcp: TcpEvidence
  readonly #reports: EntryReports
  readonly #probes: AddressProbes
  readonly #moved: MovedAddresses
  readonly #numbers = new Memo<ReturnType<typeof numbersOf>>()
  readonly #pruned = new Memo<void>()
  readonly #handlers: (() => void)[]
  #onChange: (() => void) | undefined
  #conditionCount = 0

  constructor(options: ClientEvidenceOptions) {
    const { membership, nowMs } = options
    this.#options = options
    const shared = {
      ...options,
      traffic: this.#traffic,
      inspect: (id: string, request: ServerRequest) => this.#inspectOn(id, request),
    }
    this.#reports = new EntryReports(shared)
    this.#probes = new AddressProbes({ ...shared, reports: this.#reports })
    this.#moved = new MovedAddresses(this.#traffic, this.#reports, this.#probes)
    this.#tcp = new TcpEvidence({
      ...shared,
      vipOf: (number) => this.#known().vips.get(number),
      isNode: (number) => this.#known().nodes.has(number),
    })
    this.#handlers = [
      answerPeers(membership, TRAFFIC_QUERY, (request) => this.#reports.respond(request), nowMs),
      answerPeers(membership, SERVER_QUERY, (request) => this.#inspect(request), nowMs),
      answerPeers(membership, PROBE_QUERY, (_request, from) => this.#probeFor(from), nowMs),
    ]
  }

  observeHandshakes(rows: readonly HandshakeCounts[]): void {
    const { table } = this.#options.clusterState().services
    const nowMs = this.#options.nowMs()
    for (const row of rows) {
      const service = serviceOfRow(table, row)
      if (service !== undefined) this.#tcp.observe(service, row, nowMs)
    }
  }

  observeUdp(sample: UdpSample): void {
    const nowMs = this.#options.nowMs()
    this.#udp.observe(sample, nowMs)
    const vip = this.#known().vips.get(ipNumber(sample.address))
    if (sample.outcome === 'answered' && vip !== undefined) this.#traffic.served(sample.service, vip.address, nowMs)
  }

  isIgnoringUdp(service: string): boolean {
    return this.#udp.conditions('', this.#options.nowMs()).some(({ subject }) => subject === service)
  }

  /** Call it once per second. */
  tick(): void {
    const clusterState = this.#options.clusterState()
    const { addresses, services, own, isStale } = clusterState
    this.#pruned.get([addresses, services.table], () => this.#prune(clusterState))
    this.#moved.follow(clusterState)
    this.#arrivals.follow(clusterState)
    if (isStale || !(own.serves || own.isHeldBack)) return
    this.#tcp.tick()
    this.#probes.tick()
    const length = this.conditions.length + this.arriving.length
    if (length !== this.#conditionCount) this.#onChange?.()
    this.#conditionCount = length
  }

  /** See `StatusJson.clientsAt`. */
  get arriving(): string[] {
    return this.#arrivals.addresses(this.#options.clusterState())
  }

  /** Returns when a client last completed a handshake at an address through this node. */
  handshakeMs(address: string): number {
    return this.#traffic.handshakeMs(address)
  }

  /** Registers a listener for changes in the number of conditions and of `arriving` addresses. */
  onChange(listener: () => void): void {
    this.#onChange = listener
  }

  get conditions(): Condition[] {
    return this.#conditionsOf(this.#collected()).slice(0, CONDITIONS_MAX)
  }

  json(): EvidenceJson {
    const collected = this.#collected()
    return evidenceJson(collected, this.#conditionsOf(collected))
  }

  /** Probes the addresses of peers now, and lets peers probe this node's. A peer's report alone makes nothing `failing`. */
  async verify(): Promise<EvidenceJson> {
    const { clusterState, membership } = this.#options
    const { self, members, addresses } = clusterState()
    const here = new Set(addresses.filter((vip) => entryNodeOf(vip)?.self).map(shownAddress))
    const peers = here.size > 0 ? probersOf(self.member, members) : []
    const [responses] = await Promise.all([
      Promise.all(peers.map(({ record }) => askPeer(membership, record.id, PROBE_QUERY, {}))),
      this.#probes.probeNow(this.#addressesOf((id) => id !== self.id)),
    ])
    const json = this.json()
    for (const [i, response] of responses.entries()) {
      for (const { address, isAnswering, why, services } of response ?? []) {
        if (!here.has(address)) continue
        const own = json.addresses.find((one) => one.address === address && one.state === 'unverified')
        if (own) Object.assign(own, isAnswering ? BY_PROBE : { why: `${peers[i]!.record.name} reports: ${why}` })
        for (const one of json.services)
          if (one.state === 'unverified' && services.includes(one.service)) Object.assign(one, BY_PROBE)
      }
    }
    return json
  }

  close(): void {
    for (const remove of this.#handlers) remove()
  }

  #conditionsOf(collected: Collected): Condition[] {
    const { clusterState } = collected
    return [
      ...probeConditions(collected),
      ...this.#moved.conditions(clusterState),
      ...this.#tcp.conditions,
      ...this.#udp.conditions(clusterState.config.name, clusterState.nowMs),
    ]
  }

  #collected(): Collected {
    const clusterState = this.#options.clusterState()
    return { clusterState, results: this.#probes.results, traffic: this.#traffic, reports: this.#reports }
  }

  #addressesOf(isWanted: (id: string) => boolean): AnnouncedAddress[] {
    const wanted = this.#options.clusterState().addresses.filter((vip) => {
      const entry = entryNodeOf(vip)
      return entry !== undefined && isRunning(entry) && isWanted(entry.record.id)
    })
    return wanted.slice(0, BATCH_MAX)
  }

  async #probeFor(peer: string) {
    const vips = this.#addressesOf((id) => id === peer)
    const startedMs = this.#options.nowMs()
    await this.#probes.probeNow(vips)
    const open = this.#probes.results.filter(({ is, atMs }) => is === 'open' && atMs >= startedMs).slice(0, BATCH_MAX)
    const verdicts = this.json().addresses.filter(({ address }) => vips.some((vip) => shownAddress(vip) === address))
    return verdicts.map(({ address, state, why }) => {
      const services = open.flatMap(({ target }) => (shownAddress(target.vip) === address ? target.service!.name : []))
      return { address, isAnswering: state === 'answering', why, services }
    })
  }

  async #inspectOn(id: string, request: ServerRequest): Promise<ServerFinding> {
    const { clusterState, membership } = this.#options
    if (id === clusterState().self.id) return this.#inspect(request)
    return (await askPeer(membership, id, SERVER_QUERY, request)) ?? 'unknown'
  }

  async #inspect(request: ServerRequest): Promise<ServerFinding> {
    const { inject, diagnosis } = this.#options
    const clusterState = this.#options.clusterState()
    const { address, port } = request
    const vip = clusterState.addresses.find((one) => one.address === address)
    const service = vip && clusterState.services.table.find('tcp', port, address)
    if (vip === undefined || service === undefined) return 'unknown'
    const ifindex = this.#options.routes.to(vip, clusterState)?.link.ifindex
    const withControl = { ...request, served: request.served ?? this.#tcp.servedClientOf(service.name) }
    return inspectServer(withControl, {
      inject: (client) => inject({ service, port, address, client, ifindex }),
      listSockets: () => diagnosis.listSockets().catch(() => undefined),
      isNode: (number) => this.#known().nodes.has(number) || this.#known().vips.has(number),
    })
  }

  #known(): ReturnType<typeof numbersOf> {
    const clusterState = this.#options.clusterState()
    return this.#numbers.get([clusterState.membershipState], () => numbersOf(clusterState))
  }

  #prune({ addresses, services: { table } }: ClusterState): void {
    const current = new Set(addresses.map(({ address }) => address))
    const isAddress = (address: string): boolean => current.has(address)
    const isService = (name: string): boolean => table.placeOf(name) >= 0
    this.#traffic.keepOnly(isAddress, isService)
    this.#reports.keepOnly(isAddress)
    this.#tcp.keepOnly(isService)
    this.#udp.keepOnly(isService)
  }
}

/** Indexes the service addresses and the nodes' own addresses by their numbers in the datapath. */
function numbersOf({ addresses, members, config }: ClusterState) {
  const vips = new Map(addresses.map((vip) => [ipNumber(vip.address), vip]))
  for (const [nodeIp, alias] of aliasNumbersByNodeIp(config)) if (vips.has(alias)) vips.set(nodeIp, vips.get(alias)!)
  const own = members.flatMap(({ record }) => [...record.attachments, ...(record.own ?? [])])
  return { vips, nodes: new Set(own.map(({ address }) => ipNumber(address))) }
}
