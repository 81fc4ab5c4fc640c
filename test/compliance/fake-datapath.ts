/**
 * A fake datapath without packet I/O, using the real decision core and flow table. For testing the code that sends it
 * snapshots.
 */
import type { FlowAccess } from '../../datapath/flows/access.ts'
import type { FlowTuple, FlowEntry } from '../../datapath/flows/flow.ts'
import type { FlowPage, FlowQuery } from '../../datapath/flows/pages.ts'
import type { FlowTrace, TracedPackets } from '../../datapath/flows/trace.ts'
import type { FlowTransfer, FlowsListener } from '../../datapath/flows/transfer.ts'
import { ForwardingCore } from '../../datapath/rules/core.ts'
import { COUNTER, readDatapathState, sharedCounters, sharedCountersBuffer } from '../../datapath/counters.ts'
import type { Datapath, DatapathLink, DatapathState } from '../../datapath/datapath.ts'
import { transferOf, type LocalSockets } from '../../system/sockets/local-sockets.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import { sipKey } from '../../system/siphash.ts'
import type { Snapshot } from '../../datapath/snapshot.ts'
import { WorkerFlowTransfer } from '../../datapath/tun/flow-transfer.ts'
import { importFlows } from '../../datapath/rules/handoff-flows.ts'

export class FakeDatapath implements Datapath, FlowAccess {
  readonly kind = 'tun'
  #shared = sharedCounters(sharedCountersBuffer())
  #core: ForwardingCore | undefined
  #transfer: WorkerFlowTransfer | undefined
  readonly #listeners: FlowsListener[] = []

  readonly transfer: FlowTransfer = {
    take: (flows) => this.#worked((transfer, done) => transfer.take(structuredClone(flows), done)),
    forget: (stale) => this.#worked((transfer, done) => transfer.forget(structuredClone(stale), done)),
    endHere: async (flows, asker) => this.#opened().transfer.endHere(flows, asker),
    nextSequences: async (flows, where) => this.#opened().transfer.nextSequences(flows, where),
    deny: (flows) => this.#opened().transfer.deny(flows, boottimeMs()),
    watch: async (addresses) => this.#opened().transfer.watch(addresses),
    end: (flows, member, sinceMs) =>
      this.#worked((transfer, done) => transfer.end(structuredClone(flows), member, sinceMs, done)),
    onFlows: (listener) => void this.#listeners.push(listener),
  }

  /** Core of the engine, for tests that send packets through it and have its news told. */
  get core(): ForwardingCore {
    return this.#opened().core
  }

  /** Does at once what a worker does between its packets. */
  #worked<T>(begin: (transfer: WorkerFlowTransfer, done: (value: T) => void) => void): Promise<T> {
    return new Promise((resolve) => {
      const { transfer } = this.#opened()
      begin(transfer, resolve)
      while (transfer.pending) transfer.step(boottimeMs())
    })
  }

  emitEvents(): void {
    this.#transfer?.drainEvents((kind, flows, nowMs) => {
      for (const listener of this.#listeners) listener(kind, structuredClone(flows), nowMs)
    }, boottimeMs())
  }

  async open(): Promise<void> {
    if (this.#core !== undefined) throw new Error('the engine is open already')
    this.#shared = sharedCounters(sharedCountersBuffer())
    const key = sipKey(new Uint8Array(16))
    this.#core = new ForwardingCore({ flowTableEntries: 1_024, key, ownAddresses: [], shared: this.#shared })
    this.#transfer = new WorkerFlowTransfer(this.#core, this.#shared.values, boottimeMs)
  }

  async close(): Promise<void> {
    this.#core = undefined
    this.#transfer = undefined
  }

  publish(snapshot: Snapshot): void {
    // The snapshot is serialised as for a worker: one that does not survive this is a mistake.
    this.#core?.publish(structuredClone(snapshot), boottimeMs())
    this.renewLease(snapshot.leaseUntilMs)
  }

  setLinks(links: readonly DatapathLink[]): void {
    this.#core?.setNodeIps(links.map(({ address }) => address))
  }

  renewLease(untilMs: number): void {
    this.#shared.values[COUNTER.leaseUntilMs] = untilMs
  }

  reconcileLocal(sockets: LocalSockets): void {
    this.#core?.reconcileLocal(structuredClone(sockets, { transfer: transferOf(sockets) }))
    while (this.#core?.reconciling === true) this.#core.reconcileStep(boottimeMs())
  }

  activity() {
    const { activeFlows, counters, paths } = this.state()
    return {
      activeFlows,
      flowsStarted: counters.flowsLocal + counters.flowsRedirected + counters.flowsReceived,
      pathsVersion: paths?.version,
    }
  }

  state(): DatapathState {
    this.#core?.tick(boottimeMs())
    this.#shared.values[COUNTER.heartbeatMs] = boottimeMs()
    return readDatapathState(this.#shared)
  }

  async exportFlows(query: FlowQuery): Promise<FlowPage> {
    return this.#opened().core.exportFlows(structuredClone(query), boottimeMs())
  }

  async noteSeen(): Promise<void> {
    const { core } = this.#opened()
    for (let isFirst = true; core.noteSeen(isFirst, boottimeMs()); isFirst = false);
  }

  async traceFlow(flow: FlowTuple): Promise<FlowTrace> {
    return structuredClone(this.#opened().core.trace(flow, boottimeMs()))
  }

  async followFlow(flow: FlowTuple, untilMs: number): Promise<TracedPackets> {
    return structuredClone(this.#opened().core.watch.follow(flow, untilMs))
  }

  async importFlows(flows: FlowEntry[]): Promise<number> {
    return this.#core === undefined ? 0 : importFlows(this.#core.flows, this.#core.routing, flows, boottimeMs())
  }

  #opened(): { core: ForwardingCore; transfer: WorkerFlowTransfer } {
    if (this.#core === undefined || this.#transfer === undefined) throw new Error('the engine is not open')
    return { core: this.#core, transfer: this.#transfer }
  }

  onHandshakes(): void {
    // It counts no handshakes.
  }

  onFailure(): void {
    // The fake has no thread that could fail.
  }
}
