/**
 * Ends TCP connections, so that no client and no server is left waiting. The caller selects them and gives a reason:
 *
 *   reason            first                          then, repeatedly                    until
 *   unwanted          destroy the sockets            probe the client                    the client answers with a RST
 *   server-gone                                      probe the client                    the client answers with a RST
 *   entry-node-gone                                  challenge, then destroy the socket  the flow has closed
 *   unverified                                       challenge the socket, or probe      three attempts
 *
 * A *probe* is an ACK with a wrong sequence number, like CTDB's tickle ACK. A waiting client answers with an ACK, which
 * takes the path of its other packets and gets a RST if no node has the socket. A probe thus never harms a live
 * connection. If the flow table knows the client's ACK number, the first probes also come with a RST,
 * unless the client has reconnected from the same port.
 * A *challenge* makes the local socket send an ACK, to which a client without the connection answers with a RST.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { ProbedConnection } from '../../../../datapath/flows/flow.ts'
import { ABSENT_MS, RESETS_PER_SECOND } from '../../../../datapath/flows/limits.ts'
import { blindProbe, type ClientSegment } from '../../../../datapath/packet/client-probe.ts'
import type { SocketScope } from '../../../../system/sockets/local-sockets.ts'
import { UNDECIDED_MAX_MS } from '../../../base/constants.ts'
import type { Logger } from '../../../base/log.ts'
import type { EndedSockets, HostSockets } from '../../../host/sockets.ts'
import { present } from '../../../state/claims.ts'
import { type Connections, type FlowSelection, keyOf } from './connections.ts'

export interface ConnectionSelector {
  /** Default: `unwanted`. */
  reason?: keyof typeof SCHEDULES
  /** The local sockets to destroy. They also select their flows, unless `flows` or `connections` is given. */
  sockets?: SocketScope
  /** Narrows `sockets` by their remote address and their ports, in the flow table's format. */
  isSelected?: (client: number, ports: number) => boolean
  flows?: FlowSelection
  /** Connections that are not in the flow table. */
  connections?: readonly ProbedConnection[]
  /** Asked before each burst. Default: `end`. */
  verdict?: () => 'end' | 'wait' | 'keep'
}

/** `ended` and `left` count the sockets of the first step. */
export interface EndedConnections extends EndedSockets {
  /** Number of connections that `flows` or `connections` selected. */
  selected: number
  /** Resolves after the second attempt. A caller that takes the address or the datapath away must wait for it. */
  repeated: Promise<unknown>
  /** Resolves after the last attempt. */
  finished: Promise<unknown>
}

/** Resolves after the first step, and continues in the background. Rejects if the sockets or flows cannot be listed. */
export type EndConnections = (selector: ConnectionSelector) => Promise<EndedConnections>

/**
 * Two minutes of probes. A socket answers at most one in 500 ms. The longest pause is below the 10 s for which the flow
 * table remembers a client's RST.
 */
const PROBES = {
  pausesMs: [0, 1_000, 1_000, 1_000, 1_000, 2_000, 4_000, ...Array<number>(13).fill(8_000)],
  perSecond: RESETS_PER_SECOND,
}
/** The pause before each attempt, and the rate limit in connections. */
const SCHEDULES = {
  unwanted: PROBES,
  'server-gone': PROBES,
  // Kernels before Linux 6.0 answer only about 500 challenges per second, so several attempts may be needed.
  'entry-node-gone': { pausesMs: [0, ...Array<number>(29).fill(1_000)], perSecond: 5_000 },
  // The VIP owners need a moment. The last attempt outlasts an entry node's cached result of a flow lookup.
  unverified: { pausesMs: [1_000, 4_000, 1_000 + ABSENT_MS], perSecond: 400 },
}
/** Later attempts send no RST, because the client may have reused its port through another entry node. */
const RESET_ATTEMPTS = 3
/** The first challenges can precede the snapshot that marks the entry node as gone. */
const CHALLENGES_BEFORE_DESTROY = 2
/** A burst fits into the TUN device's queue. */
const BURST = 100
const POLL_MS = 250
/** Maximum number of clients that are being probed, about 50 MB. */
const CLIENTS_MAX = 262_144

export interface ConnectionEnderOptions {
  connections: Connections
  /** Sends a segment to the client, or without one challenges the local socket. */
  send: (connection: ProbedConnection, segment?: ClientSegment) => void
  destroy: HostSockets['end']
  nowMs: () => number
  log: Pick<Logger, 'warn'>
}

type Job = ConnectionSelector & Required<Pick<ConnectionSelector, 'reason' | 'verdict'>>
type Progress = Pick<EndedConnections, 'repeated' | 'finished'>

export class ConnectionEnder {
  /** Number of probes and challenges sent, by reason. */
  readonly sent = { unwanted: 0, 'server-gone': 0, 'entry-node-gone': 0, unverified: 0 }
  readonly #options: ConnectionEnderOptions
  /** Earliest time of the next burst, by schedule. */
  readonly #burstMs = new Map<object, number>()
  #clients = 0
  #closedFlows: { atMs: number; flows: Promise<ReadonlyMap<string, unknown>> } | undefined
  readonly #closed = new AbortController()

  constructor(options: ConnectionEnderOptions) {
    this.#options = options
  }

  readonly endConnections: EndConnections = async (selector) => {
    const job: Job = { reason: 'unwanted', verdict: () => 'end', ...selector }
    const { reason, sockets, isSelected, flows, connections } = job
    if (reason === 'entry-node-gone' || reason === 'unverified') {
      const selected = await this.#options.connections.count(flows!)
      return { ended: 0, left: 0, selected, ...this.#repeat(job, (attempt) => this.#challenge(job, attempt)) }
    }
    const destroying = sockets ? this.#options.destroy(sockets, isSelected) : Promise.resolve({ ended: 0, left: 0 })
    const probing = Promise.all([this.#select(job), destroying]).then(([found]) => this.#probeAll(job, found))
    if (flows !== undefined || connections !== undefined) return { ...(await probing), ...(await destroying) }
    // The sockets must not depend on the datapath, which may have failed.
    const later = (step: keyof Progress) => probing.then((progress) => progress[step], this.#report)
    return { selected: 0, repeated: later('repeated'), finished: later('finished'), ...(await destroying) }
  }

  /** Abandons the work in progress. */
  close(): void {
    this.#closed.abort()
  }

  async #select({ connections, flows, sockets, isSelected }: Job): Promise<readonly ProbedConnection[]> {
    if (connections !== undefined) return connections
    const addresses = new Set(sockets?.addresses)
    const selection: FlowSelection = flows ?? {
      ...this.#options.connections.local,
      active: true,
      matches: ({ client, vip, ports }, i) =>
        addresses.has(vip[i]!) &&
        sockets!.hasServicePort(ports[i]! & 0xffff) &&
        isSelected?.(client[i]!, ports[i]!) !== false,
    }
    return [...(await this.#options.connections.list({ ...selection, withSequences: true }, CLIENTS_MAX)).values()]
  }

  /** Each address has its own attempts, because the clients' answers need an entry node. */
  #probeAll(job: Job, found: readonly ProbedConnection[]): Progress & { selected: number } {
    const admitted = found.slice(0, CLIENTS_MAX - this.#clients)
    const listReconnected = this.#reconnectedLister(job, admitted)
    const all = [...Map.groupBy(admitted, ({ vip }) => vip)].map(([vip, clients]) => {
      let waiting = clients
      this.#clients += clients.length
      // Routers may have moved an anycast client to its backend node, which may only be partitioned from this node.
      const mayReset = job.reason !== 'server-gone' || this.#options.connections.addressOf(vip)?.isAnycast !== true
      const attempt = async (number: number): Promise<boolean> => {
        if (number > 0) waiting = await this.#stillWaiting(job, waiting, number)
        const reconnected = mayReset && number < RESET_ATTEMPTS ? await listReconnected() : undefined
        await this.#paced(job, waiting, (client) =>
          this.#probe(client, number, reconnected?.has(keyOf(client)) === false),
        )
        return waiting.length > 0
      }
      // A node that gives an address up still receives its packets for a moment.
      const isReady = (number: number) => (job.reason === 'unwanted' && number < 2) || this.#hasEntryNode(vip)
      const progress = this.#repeat(job, attempt, isReady)
      void progress.finished.then(() => (this.#clients -= clients.length))
      return progress
    })
    const [repeated, finished] = [
      Promise.all(all.map((one) => one.repeated)),
      Promise.all(all.map((one) => one.finished)),
    ]
    return { selected: found.length, repeated, finished }
  }

  /**
   * Returns a function that lists the flows which have replaced those of a dead backend node. A client ignores a RST for
   * its earlier connection, but a firewall or NAT that does not check sequence numbers would drop the new one.
   * Concurrent calls share one scan of the flow table. If it fails, all clients get their RSTs.
   */
  #reconnectedLister({ reason, flows }: Job, clients: readonly ProbedConnection[]) {
    const dead = reason === 'server-gone' ? flows?.destination : undefined
    const clientPorts = new Set(clients.map(({ ports }) => ports))
    let listing: Promise<ReadonlyMap<string, unknown>> | undefined
    return async (): Promise<ReadonlyMap<string, unknown>> => {
      if (dead === undefined) return new Map()
      const matches: FlowSelection['matches'] = ({ ports, destination, generation }, i) =>
        clientPorts.has(ports[i]!) && (destination[i] !== dead.index || generation[i] !== dead.generation)
      listing ??= this.#options.connections
        .list({ withoutShort: true, matches }, CLIENTS_MAX)
        .catch(() => new Map<string, unknown>())
        .finally(() => (listing = undefined))
      return await listing
    }
  }

  #hasEntryNode(vip: number): boolean {
    const address = this.#options.connections.addressOf(vip)
    return address?.receiver === undefined ? (address?.vipOwners.length ?? 0) > 0 : present(address.receiver)
  }

  /** Drops the clients that have sent a RST. */
  async #stillWaiting(
    { reason, flows }: Job,
    clients: ProbedConnection[],
    attempt: number,
  ): Promise<ProbedConnection[]> {
    const { connections, nowMs } = this.#options
    // A live backend node sends no RST, but the answer to the first probe has shown the client's ACK number.
    if (reason === 'unwanted' && flows !== undefined && attempt === 1) {
      const { vip } = clients[0]!
      const latest = await connections.list({ ...flows, vip, withSequences: true }, CLIENTS_MAX)
      return clients.map((client) => latest.get(keyOf(client)) ?? client)
    }
    if (this.#closedFlows === undefined || nowMs() - this.#closedFlows.atMs >= POLL_MS)
      this.#closedFlows = {
        atMs: nowMs(),
        flows: connections.list({ ...connections.local, states: ['rst'] }, CLIENTS_MAX),
      }
    const closed = await this.#closedFlows.flows
    return clients.filter((client) => !closed.has(keyOf(client)))
  }

  #probe(client: ProbedConnection, attempt: number, withReset: boolean): void {
    const { send } = this.#options
    if (client.sequences === undefined) return send(client, blindProbe(attempt))
    const { lastAck, next } = client.sequences
    // Only a plausible probe passes a strict firewall, and only a blind one shows that the client is gone.
    send(
      client,
      attempt % 2 === 0 ? { kind: 'question', sequence: (lastAck - 1) >>> 0, ack: next } : blindProbe(attempt >> 1),
    )
    if (withReset) send(client, { kind: 'reset', sequence: lastAck, ack: 0 })
  }

  /** Lists the flows in small pages, because the challenge of a closed connection would open a new one. */
  async #challenge(job: Job, attempt: number): Promise<boolean> {
    const { connections, send, destroy } = this.#options
    const open = new Set<string>()
    for await (const page of connections.pages(job.flows!, BURST)) {
      if (job.verdict() === 'keep') return false
      for (const connection of page) open.add(keyOf({ ...connection, vip: 0 }))
      await this.#paced(job, page, (one) => send(one, one.isRedirected && blindProbe(attempt)))
    }
    if (job.sockets !== undefined && open.size > 0 && attempt >= CHALLENGES_BEFORE_DESTROY && job.verdict() === 'end')
      await destroy(job.sockets, (client, ports) => open.has(keyOf({ client, vip: 0, ports })))
    return open.size > 0
  }

  /** Runs the attempts of a job until one returns false. Waiting uses up no attempt. */
  #repeat(job: Job, attempt: (number: number) => Promise<boolean>, isReady = (_number: number) => true): Progress {
    const { nowMs } = this.#options
    const endMs = nowMs() + UNDECIDED_MAX_MS
    const repeated = Promise.withResolvers<void>()
    const run = async (): Promise<void> => {
      for (const [number, pauseMs] of SCHEDULES[job.reason].pausesMs.entries()) {
        await this.#pause(pauseMs)
        while (job.verdict() !== 'end' || !isReady(number)) {
          if (job.verdict() === 'keep' || nowMs() >= endMs) return
          await this.#pause(POLL_MS)
        }
        if (!(await attempt(number))) return
        // The answers to the probes need a moment.
        if (number === 1) void this.#pause(POLL_MS).then(repeated.resolve, repeated.resolve)
      }
    }
    return { repeated: repeated.promise, finished: run().catch(this.#report).finally(repeated.resolve) }
  }

  async #paced(
    job: Job,
    connections: readonly ProbedConnection[],
    send: (one: ProbedConnection) => void,
  ): Promise<void> {
    const schedule = SCHEDULES[job.reason]
    for (let from = 0; from < connections.length; from += BURST) {
      const burst = connections.slice(from, from + BURST)
      const nowMs = this.#options.nowMs()
      const dueMs = Math.max(nowMs, this.#burstMs.get(schedule) ?? 0)
      this.#burstMs.set(schedule, dueMs + (burst.length / schedule.perSecond) * 1_000)
      // Always yield, so that a slow host still runs its control loop.
      await this.#pause(dueMs - nowMs)
      if (job.verdict() !== 'end') return
      for (const connection of burst) send(connection)
      this.sent[job.reason] += burst.length
    }
  }

  #pause(ms: number): Promise<void> {
    return sleep(ms, undefined, { signal: this.#closed.signal })
  }

  readonly #report = (error: unknown): void => {
    if (!this.#closed.signal.aborted)
      this.#options.log.warn({ event: 'clients-told', error }, 'failed to end connections')
  }
}
