/**
 * Graceful shutdown steps that run before the undo list reverts the host changes:
 *
 *     gossip the drain ─▶ wait for peers to learn it ─▶ wait for connections ─▶ hand over VIPs ─▶ reset clients
 *
 * Waiting ends on timeout, on a second signal, or if no peer (not even a restarting one) can take over. Even if
 * connections remain, this node hands each VIP over to a peer before releasing it. Otherwise packets of redirected
 * flows could reach a node that lacks their flow entries.
 *
 * A restart only waits for peers to learn of the restart.
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { z } from 'zod'
import type { HostLog } from '../../datapath/host/host-context.ts'
import { ipNumber } from '../../system/ip/ip-text.ts'
import { SocketScope } from '../../system/sockets/local-sockets.ts'
import { eachPort } from '../base/config/ports.ts'
import type { Files } from '../host/files.ts'
import type { EndedSockets, LocalClient, LocalClientTable } from '../host/sockets.ts'
import type { ClusterState } from '../state/cluster-state.ts'
import { readJsonFile } from '../host/files/json-file.ts'
import { Saver } from '../host/files/saver.ts'
import type { PeerJson } from '../base/schema/control-api.ts'
import type { DrainJson } from '../base/schema/drain-api.ts'
import { PROBE_INTERVAL_MS } from '../base/constants.ts'
import { parseIp } from '../base/config/ip.ts'
import { HANDOVER_MAX_MS } from '../features/ownership/vips/vip-transfer.ts'
import { breaksAtStop } from '../features/flows/resets/local-clients.ts'
import { arrivingNodeIps } from '../state/own-record.ts'
import type { Logger } from '../base/log.ts'
import { isDrained, type Drain } from '../features/maintenance/drain/drain.ts'
import type { Warnings } from '../base/warnings.ts'
import type { Supervisor } from '../host/process/supervisor.ts'

const POLL_MS = 250
const HANDOVER_POLL_MS = 50
const PROGRESS_MS = 5_000
/** Maximum wait for routers to converge. */
const QUIET_MAX_MS = 30_000

const FILE = 'served.json'
const JOURNAL = 'host.json'
/** Maximum file size: several times the space that 1,024 VIPs need. */
const BYTES_MAX = 524_288

export interface DrainWait {
  drain: Pick<Drain, 'beginStop' | 'left' | 'returning' | 'untaken' | 'isForwarding' | 'countAtStop' | 'endStop'>
  /** Returns the remaining drain time. A later shutdown request may shorten it. */
  leftMs: () => number
  /** Time for the drain to propagate to peers, in ms. */
  heardMs: number
  /** Time that the provider may take to move a floating IP, in ms. */
  moveMs?: number | undefined
  /** Aborted to end the wait. */
  hurried: AbortSignal
  log: Logger
  supervisor: Pick<Supervisor, 'extend' | 'status'>
  /** Monotonic clock, ms. */
  nowMs: () => number
}

/**
 * Waits until the node can stop without breaking connections, or until the timeout. @returns the remaining connections
 */
export async function waitUntilDrained(wait: DrainWait): Promise<DrainJson> {
  await untilDrained(wait).catch((error: unknown) =>
    wait.log.warn({ event: 'draining', error }, 'failed to count the remaining connections; not waiting for them'),
  )
  await untilHandedOver(wait)
  await untilQuiet(wait).catch((error: unknown) =>
    wait.log.warn(
      { event: 'handover', error },
      'failed to check for anycast traffic; not waiting for routers to converge',
    ),
  )
  const cut = await wait.drain.countAtStop()
  wait.drain.endStop(cut)
  return cut
}

/**
 * Waits for peers to take over this node's VIPs, even if the drain timeout is 0. This takes about a second, or as long
 * as the provider needs for a floating IP.
 */
async function untilHandedOver({ drain, moveMs = 0, hurried, log, supervisor, nowMs }: DrainWait): Promise<void> {
  const endMs = nowMs() + Math.max(HANDOVER_MAX_MS, moveMs)
  for (;;) {
    const untaken = drain.untaken()
    if (untaken.length === 0) return
    if (hurried.aborted || nowMs() >= endMs) {
      const why = hurried.aborted ? whyHurried(hurried) : 'timed out'
      log.warn({ event: 'handover', untaken, why }, 'no peer has taken over these VIPs')
      return
    }
    supervisor.status(`handing over ${untaken.join(', ')}`)
    supervisor.extend(PROGRESS_MS)
    await pause(HANDOVER_POLL_MS, hurried)
  }
}

/** Keeps forwarding until routers have learned the new VIP owners, and that the anycast routes are withdrawn. */
async function untilQuiet({ drain, hurried, log, supervisor, nowMs }: DrainWait): Promise<void> {
  const endMs = nowMs() + QUIET_MAX_MS
  while (await drain.isForwarding()) {
    if (hurried.aborted || nowMs() >= endMs) {
      log.warn({ event: 'handover' }, 'routers may still be sending packets to this node')
      return
    }
    supervisor.status('waiting for routers to stop sending traffic')
    supervisor.extend(PROGRESS_MS)
    await pause(POLL_MS, hurried)
  }
}

async function untilDrained(wait: DrainWait): Promise<void> {
  const { drain, hurried, log, supervisor, nowMs } = wait
  const isAtOnce = wait.leftMs() === 0
  drain.beginStop()
  const begun = await drain.left()
  if (isAtOnce) return
  const isNobody = ({ takers }: DrainJson): boolean => takers.length === 0 && drain.returning().length === 0
  if (isNobody(begun)) {
    if (!isDrained(begun))
      log.warn({ event: 'draining', ...counts(begun) }, 'no peer can take over; skipping the drain')
    return
  }
  await pause(wait.heardMs, hurried)
  let reportedMs = -Infinity
  for (;;) {
    const left = await drain.left()
    const nobody = isNobody(left)
    if (isDrained(left) || nobody || hurried.aborted || wait.leftMs() === 0) {
      if (isDrained(left)) log.info({ event: 'drained' }, 'drain complete; no connections remain')
      else
        log.warn(
          { event: 'drained', ...counts(left), why: whyEnded(nobody, hurried) },
          'drain ended with connections still open',
        )
      return
    }
    if (nowMs() - reportedMs >= PROGRESS_MS) {
      reportedMs = nowMs()
      log.info({ event: 'draining', ...counts(left), leftMs: wait.leftMs() }, 'waiting for connections to finish')
    }
    supervisor.status(`draining: ${left.local} local connections, ${left.redirected} redirected`)
    supervisor.extend(PROGRESS_MS + POLL_MS)
    await pause(Math.min(POLL_MS, wait.leftMs()), hurried)
  }
}

function whyEnded(nobody: boolean, hurried: AbortSignal): string {
  if (hurried.aborted) return whyHurried(hurried)
  return nobody ? 'no peer is left to take over' : 'timed out'
}

function whyHurried({ reason }: AbortSignal): string {
  return `second shutdown request: ${String(reason)}`
}

function counts({ local, redirected, announces }: DrainJson) {
  return { local, redirected, announces }
}

async function pause(ms: number, hurried: AbortSignal): Promise<void> {
  await sleep(Math.max(0, ms), undefined, { signal: hurried }).catch(() => undefined)
}

/** Time for a change in this node's member record to reach its peers: a few gossip rounds. */
export const PROPAGATION_MS = 3 * PROBE_INTERVAL_MS

/** Waits for this node's member record to propagate. Returns immediately if there are no live peers. */
export async function waitForPropagation(peers: readonly Pick<PeerJson, 'self' | 'status'>[]): Promise<void> {
  const isAlone = peers.every(({ self, status }) => self || status !== 'alive')
  if (!isAlone) await sleep(PROPAGATION_MS)
}

/** The served ports and VIPs, which determine the client connections to reset when the node stops. */
export interface Served {
  /** TCP ports of the services. */
  ports: readonly number[]
  /** VIPs that a peer announces or could take over. */
  shared: readonly string[]
  /** Anycast VIPs. The journal lists them only while their routes are announced. */
  anycast?: readonly string[]
  /** The addresses at which local clients reach the services. */
  local?: readonly string[]
  /** Drain timeout of a stop. */
  drainMs: number
}

const servedSchema = z.object({
  ports: z.array(z.int().min(1).max(65_535)),
  shared: z.array(z.string()),
  anycast: z.array(z.string()).default([]),
  local: z.array(z.string()).optional(),
  drainMs: z.int().min(0),
})
const addressesSchema = z.object({ addresses: z.array(z.string()) })
const journalSchema = addressesSchema
  .extend({ bootId: z.string(), ipv6: addressesSchema.optional() })
  .transform(({ bootId, addresses, ipv6 }) => ({ bootId, addresses: [...addresses, ...(ipv6?.addresses ?? [])] }))

/** Selects the connections of local clients that a stop breaks. */
interface BrokenClients {
  addresses: number[]
  isBroken: (client: LocalClient) => boolean
}

export interface ClientResetsOptions {
  files: Files
  bootId: string
  runtimeDirectory: string
  log: HostLog
  /** The daemon's warning list; absent when called without a daemon. */
  warnings?: Warnings
  /** Resets the connections in a scope. */
  end: (scope: SocketScope) => Promise<EndedSockets>
  localClients: Pick<LocalClientTable, 'list' | 'end'>
  isHostEnding: () => Promise<boolean>
}

/**
 * Sends a TCP RST to each client whose connection a stop breaks, while the VIPs and routes still exist. The kernel
 * sends the RSTs, because it knows the sequence numbers. Without them, clients would hang until they time out.
 *
 * A stop breaks a connection if its VIP is removed from this host and a peer can take the VIP over. If no peer can, the
 * connection is left open for the next daemon to resume, unless the host is shutting down. A local client's
 * connection cannot be resumed, and is always reset.
 *
 * `dpr node stop` does the same after the daemon has died, using state saved in the runtime directory.
 */
export class ClientResets {
  readonly #files: Files
  readonly #bootId: string
  readonly #directory: string
  readonly #log: HostLog
  readonly #end: (scope: SocketScope) => Promise<EndedSockets>
  readonly #isHostEnding: () => Promise<boolean>
  readonly #saver: Saver
  readonly #localClients: ClientResetsOptions['localClients']
  /** Set by `send`, because the files are gone when the stop has finished. */
  #broken: BrokenClients | undefined
  #text = ''

  constructor({
    files,
    bootId,
    runtimeDirectory,
    log,
    warnings,
    end,
    localClients,
    isHostEnding,
  }: ClientResetsOptions) {
    this.#saver = new Saver({
      write: () => files.replace(join(runtimeDirectory, FILE), this.#text, 0o600),
      about: 'served-file',
      harm: 'the list of served ports is not saved, so a later stop may not reset client connections',
      log,
      warnings,
    })
    this.#files = files
    this.#bootId = bootId
    this.#directory = runtimeDirectory
    this.#log = log
    this.#end = end
    this.#localClients = localClients
    this.#isHostEnding = isHostEnding
  }

  /**
   * Saves the served ports and VIPs, so that `dpr node stop` can reset client connections even after this daemon has
   * died. Call it periodically.
   */
  note({ ports, shared, anycast, local, drainMs }: Served): void {
    const text = `${JSON.stringify({ ports, shared, anycast, local, drainMs })}\n`
    if (text === this.#text) return
    this.#text = text
    void this.#saver.save()
  }

  /** Returns the connections that a stop would break and the drain timeout, or undefined if there are none. */
  async ending(): Promise<{ scope: SocketScope; drainMs: number } | undefined> {
    const scope = await this.#scope()
    return scope && { scope, drainMs: await this.drainMs() }
  }

  /**
   * Resets the connections that a stop breaks. Call it before the VIPs are removed. Never rejects, so that the stop
   * continues.
   */
  async send(): Promise<void> {
    await this.#saver.stop({ once: false })
    this.#broken = await this.#brokenClients()
    await this.endLocalClients()
    try {
      const scope = await this.#scope()
      if (scope === undefined) return
      const { ended, left } = await this.#end(scope)
      if (ended > 0) this.#log.info({ event: 'clients-told', ended }, 'reset the remaining client connections')
      else if (left > 0)
        this.#log.warn(
          { event: 'clients-told', left },
          'the kernel did not reset the remaining connections; peers must reset them',
        )
    } catch (error) {
      this.#log.warn({ event: 'clients-told', error }, 'failed to reset the remaining client connections')
    }
  }

  /**
   * Resets the connections of local clients, if `send` was called. Call it again once the VIPs are removed, because a
   * pool reconnects at once. Never rejects.
   */
  async endLocalClients(): Promise<void> {
    if (this.#broken === undefined) return
    try {
      const ended = await this.#localClients.end(this.#broken.addresses, this.#broken.isBroken)
      if (ended > 0) this.#log.info({ event: 'clients-told', ended }, 'reset the connections of local clients')
    } catch (error) {
      this.#log.warn({ event: 'clients-told', error }, 'failed to reset the connections of local clients')
    }
  }

  /** Lists the open connections of local clients that a stop would break. */
  async localClients(): Promise<LocalClient[]> {
    const broken = await this.#brokenClients()
    const all = broken === undefined ? [] : await this.#localClients.list(broken.addresses)
    return all.filter((client) => client.isEstablished && broken!.isBroken(client))
  }

  /** The drain timeout of the last daemon. */
  async drainMs(): Promise<number> {
    return (await this.#read(FILE, servedSchema))?.drainMs ?? 0
  }

  /** Deletes the saved state once the node no longer serves anything. */
  async forget(): Promise<void> {
    await this.#saver.stop({ once: false })
    await this.#files.remove(join(this.#directory, FILE))
  }

  /**
   * Selects the connections that a stop breaks. Only addresses that DPR added are affected; other addresses and their
   * connections survive the stop.
   */
  async #scope(): Promise<SocketScope | undefined> {
    const served = await this.#read(FILE, servedSchema)
    const journal = await this.#read(JOURNAL, journalSchema)
    if (served === undefined || journal?.bootId !== this.#bootId) return undefined
    const ours = [...new Set([...journal.addresses, ...served.anycast])]
    const shared = ours.filter((address) => served.shared.includes(address))
    const ending = shared.length < ours.length && (await this.#isHostEnding()) ? ours : shared
    const numbers = numbersOf(ending)
    return numbers.length === 0 || served.ports.length === 0 ? undefined : new SocketScope(numbers, served.ports)
  }

  async #brokenClients(): Promise<BrokenClients | undefined> {
    const served = await this.#read(FILE, servedSchema)
    const journal = await this.#read(JOURNAL, journalSchema)
    if (served === undefined || journal?.bootId !== this.#bootId) return undefined
    const removed = new Set(numbersOf([...journal.addresses, ...served.anycast]))
    return {
      addresses: served.local ? numbersOf(served.local) : [...removed],
      isBroken: (one) => breaksAtStop(one, removed),
    }
  }

  #read<T>(name: string, schema: z.ZodType<T>): Promise<T | undefined> {
    return this.#files.load(() => readJsonFile(this.#files, join(this.#directory, name), BYTES_MAX, schema).value)
  }
}

function numbersOf(addresses: readonly string[]): number[] {
  return addresses.filter((address) => parseIp(address) !== undefined).map(ipNumber)
}

/** Returns the data that is needed to stop this node later if its daemon is no longer running. */
export function servedOf({ addresses, config, plan, services, shared }: ClusterState): Served {
  const ports = eachPort(services.table.ports('tcp'))
  const anycast = addresses.filter(({ isAnycast }) => isAnycast).map(({ address }) => address)
  const local = config.kubernetes ? [] : [...plan.vips, ...arrivingNodeIps(config).map(({ address }) => address)]
  return { ports, shared, anycast, local, drainMs: config.exits.drainTimeoutMs }
}
