/**
 * Connection draining. A draining node marks its member record, so that it gets new flows only as the last resort
 * (policy/preference.ts). It redirects its own new
 * flows to peers and hands over its VIPs, while existing connections finish. A drain lasts until the operator undrains
 * the node, stops the daemon or reboots the host. A file preserves it across daemon restarts.
 *
 * Remaining local TCP connections are counted from the kernel's sockets. UDP sessions and redirected flows are counted
 * from the datapath's active flows (active-flows.ts). Only a stop waits for the local clients that peers serve.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Datapath } from '../../../../datapath/datapath.ts'
import type { FlowAccess } from '../../../../datapath/flows/access.ts'
import { pagesOf } from '../../../../datapath/flows/pages.ts'
import { isProbePort } from '../../../../datapath/packet/address-probe.ts'
import { isHairpinAddress } from '../../../../system/ip/hairpin-address.ts'
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { TCP_FIN_WAIT2, TCP_SYN_RECV, type LocalSockets } from '../../../../system/sockets/local-sockets.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../../system/ip/protocols.ts'
import type { DrainJson } from '../../../base/schema/drain-api.ts'
import { hasPort } from '../../../base/config/ports.ts'
import { NodeError } from '../../../base/errors.ts'
import type { Files } from '../../../host/files.ts'
import type { LocalClient } from '../../../host/sockets.ts'
import { readJsonFile, writeJsonFile } from '../../../host/files/json-file.ts'
import { firstWord, someOf } from '../../../base/format.ts'
import type { Service } from '../../../state/services/service.ts'
import type { ServiceTable } from '../../../state/services/table.ts'
import type { Stays } from '../../../state/successors.ts'
import type { DrainTurns } from './drain-turns.ts'
import { serviceLookup, type ServedFlows } from './served-flows.ts'
import type { ServiceDrain } from './service-drain.ts'
import type { Condition } from '../../../base/conditions/condition.ts'

/** Routers are assumed to have converged once no packet has arrived for a withdrawn anycast VIP for this long. */
const QUIET_MS = 2_000
/** Maximum number of services that an error message names. */
const SERVICES_NAMED_MAX = 10

const FILE = 'drained.json'
const FILE_BYTES_MAX = 4_096
const fileSchema = z.object({ version: z.literal(1), bootId: z.string(), sinceWallMs: z.number().min(0) })

export interface DrainParts {
  datapath: Pick<Datapath, 'state'> & Pick<FlowAccess, 'exportFlows'>
  control: {
    drain(drained: boolean, isStopping?: boolean): void
    isDrained(): boolean
    /** Lists the local sockets of the services. Returns undefined while the node is not serving. */
    sockets(): Promise<LocalSockets | undefined>
    /** Lists the open connections of this node's local clients that depend on DPR. */
    localClients(): Promise<readonly LocalClient[]>
    /** Whether a socket has the addresses of a health check. */
    isCheck(client: number, vip: number): boolean
    /** Returns this node's member index and the VIPs that it announces, as numbers and as text. */
    announced(): { self: number; addresses: ReadonlySet<number>; texts: readonly string[] }
    /** Names of the peers that can accept new flows from this node. */
    takers(): string[]
    /** Services of which this node is the last healthy backend node. */
    lastServices(among?: readonly string[], stays?: Stays): string[]
    /** Services whose new flows this node gets although it is drained. */
    lastResorts(): string[]
    /** Names of restarting peers that can accept new flows once they are back. */
    returning(): string[]
    /** VIPs that this node still claims although a peer could take them over. */
    untaken(): string[]
    /** See the function of this name in successors.ts. */
    announcedByMs(): number
    /** Anycast VIPs. Routers may keep sending their traffic to this node briefly after the routes are withdrawn. */
    anycast(): ReadonlySet<number>
    services(): ServiceTable
  }
  turns: Pick<DrainTurns, 'take'>
  flows: ServedFlows
  services: Pick<ServiceDrain, 'selection' | 'isArriving' | 'update'>
  /** See `HeldClients.pinnedCount`. */
  pinnedCount: (services: readonly Service[]) => number
  /** Begins to store the drain's start time for the next daemon; undefined clears it. */
  keep(sinceWallMs: number | undefined): void
  /** See `Saver.settle`. */
  settle(): Promise<unknown>
  wallMs: () => number
  nowMs: () => number
}

export class Drain {
  readonly #parts: DrainParts
  #sinceWallMs: number | undefined
  #stopping = false
  #final: DrainJson | undefined
  #counting: Promise<DrainJson> | undefined

  /** @param sinceWallMs start of a drain inherited from the previous daemon, in ms since the Unix epoch */
  constructor(parts: DrainParts, sinceWallMs?: number) {
    this.#parts = parts
    this.#sinceWallMs = sinceWallMs
  }

  /** When the operator requested the drain, in ms since the Unix epoch; undefined if no drain was requested. */
  get sinceWallMs(): number | undefined {
    return this.#sinceWallMs
  }

  /** Warnings for `dpr status`: when the drain began, and whether this node is the last resort. */
  conditions(): Condition[] {
    const since = this.#sinceWallMs
    if (since === undefined) return []
    const at = new Date(since).toISOString().slice(0, 19)
    const text = `draining since ${at}Z: run dpr node undrain to accept new connections again`
    const found: Condition[] = [{ code: 'drain-active', text }]
    const services = this.#parts.control.lastResorts()
    if (services.length > 0) found.push({ code: 'drain-last-resort', text: lastResortText(services) })
    return found
  }

  /**
   * Starts a drain. Does nothing if a drain is already in progress.
   * @param force drain even if this node is the last healthy backend node of a service
   * @throws NodeError E_DRAIN_LAST
   */
  begin(force: boolean): void {
    if (this.#sinceWallMs !== undefined) return
    if (!force) this.refuseIfLast()
    const sinceWallMs = this.#parts.wallMs()
    this.#parts.keep(sinceWallMs)
    this.#sinceWallMs = sinceWallMs
    this.#parts.control.drain(true, this.#stopping)
  }

  /**
   * Like `begin`, but takes turns with the drains of peers, and waits for the disk. A stuck disk does not delay the drain.
   * @throws NodeError E_DRAIN_LAST, or E_FILE_UNWRITABLE after undoing the drain
   */
  async request(force: boolean): Promise<void> {
    if (this.#sinceWallMs !== undefined) return
    const { turns, control } = this.#parts
    const decide = (stays: Stays): void => {
      if (this.#sinceWallMs === undefined) this.refuseIfLast(undefined, stays)
      this.begin(true)
    }
    if (force) this.begin(true)
    else await turns.take((stays) => control.lastServices(undefined, stays).length === 0, decide)
    await this.settle().catch((error: unknown) => {
      this.end()
      throw error
    })
  }

  /** See `Saver.settle`. */
  settle(): Promise<unknown> {
    return this.#parts.settle()
  }

  /** @throws NodeError E_DRAIN_LAST if this node is the last healthy backend node of a service, or of one of these */
  refuseIfLast(among?: readonly string[], stays?: Stays): void {
    const services = this.#parts.control.lastServices(among, stays)
    if (services.length === 0) return
    const names = someOf(services, SERVICES_NAMED_MAX)
    const { all } = this.#parts.control.services()
    const isPrimary = (text: string): boolean =>
      all.some(({ name, mode }) => mode === 'single-primary' && name === firstWord(text))
    if (services.some(isPrimary)) {
      const others = services.filter((text) => !isPrimary(text))
      const last = others.length === 0 ? '' : ` and the last healthy node of ${someOf(others, SERVICES_NAMED_MAX)}`
      const primary = someOf(services.filter(isPrimary), SERVICES_NAMED_MAX)
      const remedy =
        'switch over to another node first, for example with patronictl switchover; DPR follows the check and does ' +
        'not move the primary. With --force, this node keeps getting the connections while its check passes'
      throw new NodeError('E_DRAIN_LAST', `cannot drain: this node is the primary of ${primary}${last}`, { remedy })
    }
    const others = 'any others are drained, unhealthy or unreachable'
    throw new NodeError('E_DRAIN_LAST', `cannot drain: this is the last healthy node of ${names}; ${others}`)
  }

  /** Ends the drain, so that the node accepts new flows again. Idempotent. */
  end(): void {
    if (this.#stopping) throw new NodeError('E_STOPPING', 'cannot undrain: this node is stopping')
    this.#parts.keep(undefined)
    this.#sinceWallMs = undefined
    this.#parts.control.drain(false)
    this.#parts.services.update()
  }

  /** Starts the drain that precedes a stop. It cannot be canceled and is not persisted. */
  beginStop(): void {
    this.#stopping = true
    this.#parts.control.drain(true, true)
  }

  /** VIPs that have not yet been handed over to a peer. */
  untaken(): string[] {
    return this.#parts.control.untaken()
  }

  /** Whether routers may not know the new VIP owners yet, or still send anycast packets of redirected flows. */
  async isForwarding(): Promise<boolean> {
    const { control, datapath, nowMs } = this.#parts
    if (nowMs() < control.announcedByMs()) return true
    const anycast = control.anycast()
    if (anycast.size === 0) return false
    const { self } = control.announced()
    const recentMs = nowMs() - QUIET_MS
    for await (const page of pagesOf(datapath, { active: true })) {
      for (const [i, destination] of page.destination.entries()) {
        if (destination !== self && page.seenMs[i]! >= recentMs && anycast.has(page.vip[i]!)) return true
      }
    }
    return false
  }

  /** Names of restarting peers that will soon be able to take over. */
  returning(): string[] {
    return this.#parts.control.returning()
  }

  /**
   * Counts the connections that stopping this node would break. Excludes redirected flows whose VIP has moved to a
   * peer.
   */
  countAtStop(): Promise<DrainJson> {
    return this.#count(true)
  }

  /** Ends the wait and freezes the final counts, because counts taken during cleanup are meaningless. */
  endStop(left: DrainJson): void {
    this.#final = { ...left, ended: true }
  }

  /** Counts the remaining connections. Concurrent callers share one result. */
  left(): Promise<DrainJson> {
    if (this.#final !== undefined) return Promise.resolve(this.#final)
    this.#counting ??= this.#count(false).finally(() => (this.#counting = undefined))
    return this.#counting
  }

  /** Counts local and redirected connections, by VIP and by service. */
  async live(): Promise<LiveFlows> {
    const { self } = this.#parts.control.announced()
    /** Connection counts by service address, and then by protocol × 65,536 + port. */
    const counts = new Map<number, Map<number, number>>()
    const count = (protocol: number, address: number, port: number) => {
      const byPort = counts.getOrInsertComputed(address, () => new Map())
      const key = (protocol << 16) | port
      byPort.set(key, (byPort.get(key) ?? 0) + 1)
    }
    const sockets = await this.#parts.control.sockets()
    for (const i of sockets?.state.keys() ?? []) {
      if (isConnection(sockets!, i)) count(PROTOCOL_TCP, sockets!.vip[i]!, sockets!.ports[i]! & 0xffff)
    }
    for (const { server, vip, ports } of await this.#parts.control.localClients()) {
      if (typeof server === 'object') count(PROTOCOL_TCP, vip, ports & 0xffff)
    }
    for await (const page of pagesOf(this.#parts.datapath, { active: true })) {
      for (const [i, protocol] of page.protocol.entries()) {
        if (protocol === PROTOCOL_TCP && page.destination[i] === self) continue
        count(protocol, page.vip[i]!, page.ports[i]! & 0xffff)
      }
    }
    const sum = (addresses: Iterable<number>, isCounted: (key: number) => boolean): number =>
      [...addresses]
        .flatMap((address) => [...(counts.get(address) ?? [])])
        .reduce((total, [key, flows]) => total + (isCounted(key) ? flows : 0), 0)
    return {
      at: (address) => sum([ipNumber(address)], () => true),
      of: ({ protocol, ports, vips }) =>
        sum(
          vips?.map(ipNumber) ?? counts.keys(),
          (key) => key >> 16 === (protocol === 'tcp' ? PROTOCOL_TCP : PROTOCOL_UDP) && hasPort(ports, key & 0xffff),
        ),
    }
  }

  async #count(isLast: boolean): Promise<DrainJson> {
    const { control, wallMs } = this.#parts
    const local = await this.#local(isLast)
    const since = this.#sinceWallMs
    const lastResort = control.lastResorts()
    return {
      draining: control.isDrained(),
      forMs: since === undefined ? null : Math.max(0, wallMs() - since),
      stopping: this.#stopping,
      ended: false,
      local,
      redirected: isLast ? await this.#redirectedAtOwn() : this.#redirected(),
      announces: [...control.announced().texts],
      untaken: control.untaken(),
      takers: control.takers(),
      ...(lastResort.length > 0 && { lastResort }),
    }
  }

  /** Counts the local connections. A client that an entry node still pins to this node may open one at any time. */
  async #local(isLast: boolean): Promise<number> {
    const { control, flows, services, pinnedCount } = this.#parts
    const [table, { selection }] = [control.services(), services]
    const isAwaited = (service: Service | undefined): boolean => selection?.includes(service?.name ?? '') ?? true
    const pinned = control.isDrained() || selection !== undefined ? pinnedCount(table.all.filter(isAwaited)) : 0
    const serviceAt = serviceLookup(table)
    const clients = this.#stopping ? await control.localClients() : []
    let open = openConnections(await control.sockets(), clients, (address, port, client) => {
      // Health checks continue during a stop, so one may be open at the final count. It is not a dropped connection.
      if (isLast && control.isCheck(client, address)) return false
      return selection === undefined || isAwaited(serviceAt('tcp', address, port))
    })
    await flows((flow) => (open += Number(isAwaited(flow.service) && services.isArriving(flow))), 'udp')
    return Math.max(open, pinned)
  }

  #redirected(): number {
    const { flowsByMember } = this.#parts.datapath.state()
    return flowsByMember.reduce((sum, flows) => sum + flows, 0)
  }

  /** Counts the redirected flows whose VIP this node still announces. Stopping the node would break these flows. */
  async #redirectedAtOwn(): Promise<number> {
    const { self, addresses } = this.#parts.control.announced()
    let count = 0
    for await (const page of pagesOf(this.#parts.datapath, { active: true })) {
      for (const [i, destination] of page.destination.entries()) {
        if (destination !== self && addresses.has(page.vip[i]!)) count++
      }
    }
    return count
  }
}

/**
 * Whether a server's socket is an open connection. In FIN_WAIT2, the server has closed and the client has acknowledged
 * all data. A probe leaves a half-open socket until its RST arrives. A client that happens to use the source port of an
 * address probe counts once its handshake is complete.
 */
function isConnection({ state, client, ports }: LocalSockets, i: number): boolean {
  if (state[i] === TCP_SYN_RECV) return !isProbePort(ports[i]! >>> 16) && !isHairpinAddress(client[i]!)
  return state[i] !== TCP_FIN_WAIT2
}

/** Counts the local clients, and the servers' open sockets for other clients. */
export function openConnections(
  sockets: LocalSockets | undefined,
  clients: readonly LocalClient[],
  isSelected = (_address: number, _port: number, _client: number) => true,
): number {
  if (sockets === undefined) return clients.length
  const here = clients.filter(({ server }) => server === 'here')
  // A socket list has a connection's original source if it comes from conntrack.
  const counted = new Set(
    here.flatMap((one) => [one, one.atServer].map(({ client, ports }) => `${client} ${ports >>> 16}`)),
  )
  const { client, vip, ports } = sockets
  const isOpen = (i: number): boolean =>
    isConnection(sockets, i) &&
    isSelected(vip[i]!, ports[i]! & 0xffff, client[i]!) &&
    (counted.size === 0 || !counted.has(`${client[i]} ${ports[i]! >>> 16}`))
  return sockets.state.reduce((open, _, i) => open + Number(isOpen(i)), clients.length)
}

function lastResortText(services: readonly string[]): string {
  const names = someOf(services, SERVICES_NAMED_MAX)
  return `this node is drained, but serves ${names} as the last resort: do not stop it or its servers`
}

/** Whether no connections remain. */
export function isDrained({ local, redirected }: Pick<DrainJson, 'local' | 'redirected'>): boolean {
  return local + redirected === 0
}

/**
 * Persists the drain state, so that a daemon crash or restart during maintenance does not put the node back into
 * service. The file is in the runtime directory and is valid only for the current boot, so a host serves again after a
 * power failure. A requested stop clears the state; a failed start does not.
 */
export class DrainedFile {
  readonly #files: Files
  readonly #path: string
  readonly #bootId: string

  constructor(files: Files, runtimeDirectory: string, bootId: string) {
    this.#files = files
    this.#path = join(runtimeDirectory, FILE)
    this.#bootId = bootId
  }

  /**
   * Returns the drain's start time in ms since the Unix epoch, or undefined if there is no valid drain for this boot.
   */
  read(): number | undefined {
    const saved = readJsonFile(this.#files, this.#path, FILE_BYTES_MAX, fileSchema).value
    return saved?.bootId === this.#bootId ? saved.sinceWallMs : undefined
  }

  /** Saves the drain's start time; undefined removes the file. @throws NodeError E_FILE_UNWRITABLE */
  write(sinceWallMs: number | undefined): Promise<void> {
    if (sinceWallMs === undefined) return this.#files.remove(this.#path)
    return writeJsonFile(this.#files, this.#path, { version: 1, bootId: this.#bootId, sinceWallMs }, 0o755)
  }
}

/** Connection counts by VIP and by service, covering local and redirected flows. */
export interface LiveFlows {
  at(address: string): number
  of(service: Service): number
}
