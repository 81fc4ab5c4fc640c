/** Several entry nodes that place long-lived connections with the product's scores, late reports and optional pushes. */
import { METER } from '../../../../../datapath/requests/layout.generated.ts'
import { LiveChoice } from '../../../../../datapath/requests/live-choice.ts'
import { OwnService } from '../../../../../node/features/health/requests/own-service.ts'
import { SetWriter } from '../../../../../node/features/health/requests/set-writer.ts'
import { CapacityLearner } from '../../../../../policy/requests/learned-capacity.ts'
import type { ServiceLoad } from '../../../../../policy/requests/service-load.ts'
import { ServiceMix } from '../../../../../policy/requests/service-mix.ts'
import { NO_SERVICE_LOAD } from '../../../../../policy/requests/service-reports.ts'
import { weightedRing } from '../../../../../policy/weighted-ring.ts'
import { PushedCounts } from '../../../../datapath/requests/pushed-counts.ts'

export interface NodeSpec {
  capacity?: number
  /** To every other node. */
  rttMs?: number
  isPushing?: boolean
  /** Whether each connection counts as a request in flight, like a busy gRPC channel. */
  isBusy?: boolean
  isMultiplexed?: boolean
  load?: (connections: number) => Partial<ServiceLoad>
}

const UPDATE_MS = 100
const REPORT_AGE_MS = 300

export class EntryNodes {
  readonly nodes
  #nowMs = 0
  /** Newest first. */
  readonly #reports: ServiceLoad[][] = []

  constructor(specs: readonly NodeSpec[]) {
    const members = specs.map(({ capacity = 1, isPushing = true }, index) => ({ index, weight: capacity, isPushing }))
    this.nodes = members.map(({ index: self, isPushing }) => {
      const words = new Int32Array(METER.bytes / 4)
      const choice = new LiveChoice(words, 1)
      const writer = new SetWriter(choice)
      const peers = members.filter(({ index }) => index !== self)
      const pushes = new PushedCounts(
        words,
        1,
        peers.flatMap((peer) => (isPushing && peer.isPushing ? peer.index : [])),
      )
      choice.setSelf(self)
      writer.allowsFreshCounts = true
      return {
        ...specs[self],
        choice,
        writer,
        pushes,
        ring: weightedRing(peers, 1_024, self),
        cursor: 0,
        service: new OwnService('web'),
      }
    })
    this.wait(2 * REPORT_AGE_MS)
  }

  get connections(): number[] {
    return this.nodes.map(({ choice }, self) => choice.opened(self))
  }

  /** Opens connections through these entry nodes in turn. @returns the open connections of each node */
  burst(count: number, gapMs: number, entries: readonly number[]): number[] {
    for (let i = 0; i < count; i++) {
      const self = entries[i % entries.length]!
      const entry = this.nodes[self]!
      const { choice, ring } = entry
      const member = choice.keeps(self, ring) ? self : choice.choose(self, true, ring, entry.cursor++, false)
      if (member !== self) choice.addOpened(member, 1)
      this.add(member, 1)
      this.wait(gapMs)
    }
    return this.connections
  }

  add(member: number, count: number): void {
    const { choice, isBusy } = this.nodes[member]!
    choice.addOpened(member, count)
    if (isBusy) choice.addLive(member, count)
    for (const { pushes } of this.nodes)
      pushes.store(member, { live: choice.live(member), open: choice.opened(member) })
  }

  wait(ms: number): void {
    for (let i = 0; i < ms; i++) if (++this.#nowMs % UPDATE_MS === 0) this.#update()
  }

  #update(): void {
    const { nodes } = this
    const current = nodes.map(({ choice, load }, i) => ({
      ...NO_SERVICE_LOAD,
      connections: choice.opened(i),
      inFlight: choice.live(i),
      ...load?.(choice.opened(i)),
    }))
    this.#reports.unshift(current)
    const late = this.#reports[REPORT_AGE_MS / UPDATE_MS] ?? current
    for (const [self, { writer, service, rttMs = 0 }] of nodes.entries()) {
      service.load = current[self]!
      service.newFlows = 5
      service.times.balancedBy = nodes[self]!.isMultiplexed ? 'busy-connections' : 'requests'
      const reporting = late.with(self, service.load).map((load, i) => ({
        inService: true,
        capacity: nodes[i]!.capacity ?? 1,
        flows: load.connections,
        requests: { ...load, detail: { services: [{ ...load, key: service.key }], isComplete: true, meanMs: 0 } },
      }))
      const loads = {
        nowMs: this.#nowMs,
        elapsedMs: UPDATE_MS,
        isNewReading: true,
        self,
        indices: [...nodes.keys()],
        rttsMs: nodes.map((peer) => Math.max(rttMs, peer.rttMs ?? 0)),
        agesMs: nodes.map((_, i) => (i === self ? 0 : REPORT_AGE_MS)),
        reporting,
        learned: new CapacityLearner().learn(reporting, UPDATE_MS),
        mix: new ServiceMix([]),
        margin: { tolerance: 0.05, z: 1 },
        refuseAbove: Infinity,
      }
      writer.writeService(
        loads,
        service,
        nodes.map(() => true),
        true,
      )
    }
  }
}
