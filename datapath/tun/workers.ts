/**
 * Makes several TUN workers act as one datapath. Each worker owns the flows of its share of the clients
 * (kernel/queue.ts). This file partitions flows and socket lists by worker, merges the workers' counters, and defines
 * the few host-wide values that they share.
 */
import type { DatapathState } from '../datapath.ts'
import type { FlowEntry } from '../flows/flow.ts'
import { socketArrays, TCP_ESTABLISHED, type LocalSockets } from '../../system/sockets/local-sockets.ts'
import { COUNTER, readDatapathState, type SharedCounters } from '../counters.ts'
import { MEMBERS_MAX } from '../snapshot.ts'
import { type HostCounts, HOST_LOAD_CELLS, HostLoad, UnansweredSyns } from '../rules/active-flows.ts'
import { workerOf, type QueueChoice } from '../kernel/queue.ts'

/** Upper limit for a position in a worker's flow table. A paging cursor is encoded as worker × PLACES + position. */
const PLACES = 2 ** 32

/** Counters that are merged by taking the minimum: the active snapshot version and the heartbeat. */
const OLDEST = [COUNTER.snapshotVersion, COUNTER.heartbeatMs] as const
/** Counters that have the same host-wide value in every worker, and are not summed. */
const OF_ALL = [COUNTER.activeFlows, COUNTER.leaseUntilMs] as const

/** Sizes of the arrays in `CommonMemory`. */
const SINCE_BYTES = MEMBERS_MAX * 8
const COUNT_BYTES = MEMBERS_MAX * 4
const MTU_BYTES = MEMBERS_MAX * 4

/** Decodes a paging cursor into a worker index and a position in that worker's table. */
export function workerPlace(from: number): { worker: number; place: number } {
  return { worker: Math.floor(from / PLACES), place: from % PLACES }
}

/** Returns the cursor of the next page. @param next the worker's next position, or -1 after its last page */
export function nextPlace(worker: number, next: number, { workers }: QueueChoice): number {
  if (next >= 0) return worker * PLACES + next
  return worker + 1 < workers ? (worker + 1) * PLACES : -1
}

/** Partitions flows by worker. */
export function partitionFlows(flows: FlowEntry[], choice: QueueChoice): FlowEntry[][] {
  if (choice.workers === 1) return [flows]
  const parts: FlowEntry[][] = Array.from({ length: choice.workers }, () => [])
  for (const flow of flows) parts[workerOf(flow.clientAddress, choice)]!.push(flow)
  return parts
}

/** Partitions the indices 0 to `count` - 1 by the worker that owns each client. */
export function partitionIndices(count: number, clientAt: (place: number) => number, choice: QueueChoice): number[][] {
  const parts: number[][] = Array.from({ length: choice.workers }, () => [])
  for (let i = 0; i < count; i++) parts[workerOf(clientAt(i), choice)]!.push(i)
  return parts
}

/**
 * Partitions a socket list by worker. Each part has only its worker's clients, but `shownPorts` covers the whole list.
 */
export function partitionSockets(list: LocalSockets, choice: QueueChoice): LocalSockets[] {
  const { workers } = choice
  if (workers === 1) return [list]
  const count = list.client.length
  const owners = new Uint8Array(count)
  const counts = new Uint32Array(workers)
  const shownPorts = new Set(list.shownPorts)
  for (let i = 0; i < count; i++) {
    const owner = workerOf(list.client[i]!, choice)
    owners[i] = owner
    counts[owner]!++
    shownPorts.add(list.ports[i]! & 0xffff)
  }
  const parts: LocalSockets[] = Array.from(counts, (size) => ({
    takenMs: list.takenMs,
    complete: list.complete,
    addresses: list.addresses,
    servicePorts: list.servicePorts,
    own: list.own,
    nodeIps: list.nodeIps,
    shownPorts: Uint16Array.from(shownPorts),
    established: 0,
    ...socketArrays(size),
  }))
  counts.fill(0)
  for (let i = 0; i < count; i++) {
    const owner = owners[i]!
    const part = parts[owner]!
    const at = counts[owner]!++
    part.client[at] = list.client[i]!
    part.vip[at] = list.vip[i]!
    part.ports[at] = list.ports[i]!
    part.state[at] = list.state[i]!
    if (list.state[i] === TCP_ESTABLISHED) part.established++
  }
  return parts
}

/** Merges the counters of all workers into one datapath state. */
export class WorkerStates {
  readonly workers: readonly SharedCounters[]
  readonly #sum: SharedCounters

  /** @param workers at least one, the lead first */
  constructor(workers: readonly SharedCounters[]) {
    this.workers = workers
    const lead = workers[0]!
    this.#sum =
      workers.length === 1
        ? lead
        : {
            values: new Float64Array(lead.values.length),
            flowsByMember: new Uint32Array(MEMBERS_MAX),
            movedByMember: new Int32Array(MEMBERS_MAX),
          }
  }

  state(): DatapathState {
    return readDatapathState(this.#read())
  }

  /** Returns one counter of the whole host, without merging the others. */
  total(counter: number): number {
    if (OF_ALL.some((one) => one === counter)) return this.workers[0]!.values[counter]!
    return this.workers.reduce((sum, { values }) => sum + values[counter]!, 0)
  }

  /**
   * Merges the workers' counters into arrays that each call overwrites. With one worker, it returns that worker's
   * arrays.
   */
  #read(): SharedCounters {
    if (this.workers.length === 1) return this.#sum
    const { values, flowsByMember, movedByMember } = this.#sum
    values.fill(0)
    flowsByMember.fill(0)
    movedByMember.fill(0)
    for (const worker of this.workers) {
      for (let i = 0; i < values.length; i++) values[i]! += worker.values[i]!
      for (let i = 0; i < MEMBERS_MAX; i++) {
        flowsByMember[i]! += worker.flowsByMember[i]!
        movedByMember[i]! += worker.movedByMember[i]!
      }
    }
    for (const at of OLDEST) values[at] = Math.min(...this.workers.map((worker) => worker.values[at]!))
    for (const at of OF_ALL) values[at] = this.workers[0]!.values[at]!
    return this.#sum
  }
}

/** Memory shared by all workers. The lead writes the tunnel MTUs, and all workers write the flow counts. */
export interface CommonMemory {
  host: HostCounts
  /** Tunnel MTU by member index, including the outer header. */
  tunnelMtu: Int32Array
}

export function commonBuffer(): SharedArrayBuffer {
  return new SharedArrayBuffer(SINCE_BYTES + COUNT_BYTES + MTU_BYTES + HOST_LOAD_CELLS * 4)
}

export function commonMemory(buffer: SharedArrayBuffer): CommonMemory {
  const countAt = SINCE_BYTES
  const mtuAt = countAt + COUNT_BYTES
  const loadAt = mtuAt + MTU_BYTES
  return {
    host: {
      load: new HostLoad(new Int32Array(buffer, loadAt, HOST_LOAD_CELLS)),
      unanswered: new UnansweredSyns(
        new Uint32Array(buffer, countAt, MEMBERS_MAX),
        new Float64Array(buffer, 0, MEMBERS_MAX),
      ),
    },
    tunnelMtu: new Int32Array(buffer, mtuAt, MEMBERS_MAX),
  }
}
