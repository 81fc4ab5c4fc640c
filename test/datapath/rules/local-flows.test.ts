/** Tests the reconciliation of local flow entries with socket lists: named cases and a reference model. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import * as flow from '../../../datapath/rules/flow-table.ts'
import { GRACE_MS, LocalFlows } from '../../../datapath/rules/local-flows.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { sipKey } from '../../../system/siphash.ts'
import { B, Harness, P1, P2, SELF } from '../../../lab/harness/core-harness.ts'
import { tcpPacket } from '../../../lab/harness/packets.ts'
import { CHECK_SOURCES, socketsOn, socketsWithCheck, type SocketSpec } from '../../system/sockets/socket-lists.ts'

const VIP = parseIpv4(P1)
const CLIENT = parseIpv4('10.9.0.9')
const OTHER = 3

/** A flow table with its reconciler, addressed by client port. */
class Bench {
  readonly flows: flow.FlowTable
  readonly local: LocalFlows
  /** Client ports of connections that were said to be over. */
  readonly ended: number[] = []
  nowMs = 100_000

  constructor(capacity = 64) {
    this.flows = new flow.FlowTable(capacity, sipKey(new Uint8Array(16).fill(5)), { moved() {} })
    this.local = new LocalFlows(this.flows, (entry) => this.ended.push(this.flows.ports[entry]! >>> 16))
  }

  find(port: number, vip = VIP, protocol = 6): number {
    const ports = ((port << 16) | 80) >>> 0
    return this.flows.find(this.flows.hashOf(CLIENT, vip, ports, protocol), CLIENT, vip, ports, protocol)
  }

  insert(port: number, state = flow.ESTABLISHED, destination = flow.LOCAL, vip = VIP, protocol = 6): number {
    const ports = ((port << 16) | 80) >>> 0
    const hash = this.flows.hashOf(CLIENT, vip, ports, protocol)
    return this.flows.insert(hash, CLIENT, vip, ports, protocol, state, destination, 0, this.nowMs)
  }

  /** Reconciles with a list that is begun now, and does all work at once. */
  reconcile(specs: readonly SocketSpec[], changes: { complete?: boolean } = {}): void {
    this.local.begin({ ...socketsOn(P1, specs, this.nowMs), ...changes })
    while (this.local.pending) this.local.step(this.nowMs)
  }

  stateOf(port: number, vip = VIP, protocol = 6): number {
    const entry = this.find(port, vip, protocol)
    return entry < 0 ? flow.FREE : this.flows.state[entry]!
  }
}

/** Socket with which a list shows that the kernel knows the service. */
const KNOWN: SocketSpec = { port: 9 }

describe('an established local entry without a socket', () => {
  function missed(lists: number, make: (bench: Bench) => void, changes: { complete?: boolean } = {}): Bench {
    const bench = new Bench()
    make(bench)
    bench.nowMs += GRACE_MS
    for (let i = 0; i < lists; i++) {
      bench.reconcile([KNOWN], changes)
      bench.nowMs += 1_000
    }
    return bench
  }
  const rows: { name: string; lists: number; make?: (bench: Bench) => void; gone: boolean; complete?: boolean }[] = [
    { name: 'stays after one list', lists: 1, gone: false },
    { name: 'goes after two', lists: 2, gone: true },
    { name: 'stays if the lists are incomplete', lists: 5, gone: false, complete: false },
    {
      name: 'stays if it is younger than the grace period at the first list',
      lists: 2,
      make: (bench) => {
        bench.nowMs += 1
        bench.insert(1)
        bench.nowMs -= 1
      },
      gone: false,
    },
  ]
  it.each(rows)('$name', ({ lists, make = (bench) => bench.insert(1), gone, complete = true }) => {
    const bench = missed(lists, make, { complete })
    expect(bench.stateOf(1)).toBe(gone ? flow.FREE : flow.ESTABLISHED)
    expect(bench.local.removed).toBe(gone ? 1 : 0)
  })

  it.each([
    { name: 'is reported as closed after the first list that lacks it', openedMs: 0, told: [[1], [1], [1]] },
    {
      name: 'is reported after the second list if it may be newer than the first',
      openedMs: 950,
      told: [[], [1], [1]],
    },
  ])('$name, once', ({ openedMs, told }) => {
    const bench = new Bench()
    bench.nowMs += openedMs
    bench.insert(1)
    bench.insert(2, flow.FIN)
    bench.insert(3, flow.ESTABLISHED, OTHER)
    bench.nowMs += 1_000 - openedMs
    const after = told.map(() => {
      bench.reconcile([KNOWN])
      bench.nowMs += 1_000
      return [...bench.ended]
    })
    expect(after).toEqual(told)
  })

  it('stays if a list between the two had it', () => {
    const bench = new Bench()
    bench.insert(1)
    for (const sockets of [[KNOWN], [KNOWN, { port: 1 }], [KNOWN], [KNOWN, { port: 1 }], [KNOWN]]) {
      bench.nowMs += 5_000
      bench.reconcile(sockets)
    }
    expect(bench.stateOf(1)).toBe(flow.ESTABLISHED)
  })

  it('is not confused with the flow that previously used its slot', () => {
    const bench = new Bench()
    const entry = bench.insert(1)
    bench.nowMs += GRACE_MS
    bench.reconcile([KNOWN])
    bench.flows.remove(entry)
    expect(bench.insert(2)).toBe(entry)
    bench.nowMs += GRACE_MS
    bench.reconcile([KNOWN])
    expect(bench.stateOf(2)).toBe(flow.ESTABLISHED)
    bench.nowMs += 1_000
    bench.reconcile([KNOWN])
    expect(bench.stateOf(2)).toBe(flow.FREE)
  })

  const spared: { name: string; make: (bench: Bench) => number; left: (bench: Bench) => number }[] = [
    { name: 'of another host', make: (b) => b.insert(1, flow.ESTABLISHED, OTHER), left: (b) => b.stateOf(1) },
    { name: 'that is half-open', make: (b) => b.insert(1, flow.HALF_OPEN), left: (b) => b.stateOf(1) },
    { name: 'in FIN', make: (b) => b.insert(1, flow.FIN), left: (b) => b.stateOf(1) },
    { name: 'in RST', make: (b) => b.insert(1, flow.RST), left: (b) => b.stateOf(1) },
    {
      name: 'on an address outside the scope of the lists',
      make: (b) => b.insert(1, flow.ESTABLISHED, flow.LOCAL, parseIpv4(P2)),
      left: (b) => b.stateOf(1, parseIpv4(P2)),
    },
    {
      name: 'of UDP',
      make: (b) => b.insert(1, flow.ESTABLISHED, flow.LOCAL, VIP, 17),
      left: (b) => b.stateOf(1, VIP, 17),
    },
  ]
  it.each(spared)('is not affected: $name', ({ make, left }) => {
    const bench = missed(4, make)
    expect(left(bench)).not.toBe(flow.FREE)
    expect(bench.local.removed).toBe(0)
  })

  it('stays, and counts as unseen, if its service has never had a visible socket', () => {
    const bench = new Bench()
    bench.insert(1)
    for (let i = 0; i < 5; i++) {
      bench.nowMs += 5_000
      bench.reconcile([])
    }
    expect([bench.stateOf(1), bench.local.unseen]).toEqual([flow.ESTABLISHED, 1])
    for (let i = 0; i < 2; i++) {
      bench.nowMs += 5_000
      bench.reconcile(i === 0 ? [KNOWN] : [])
    }
    expect([bench.stateOf(1), bench.local.unseen]).toEqual([flow.FREE, 0])
  })
})

describe('a socket', () => {
  const states = [
    { state: 'established', flowState: flow.ESTABLISHED },
    { state: 'handshake', flowState: flow.HALF_OPEN },
    { state: 'server closed', flowState: flow.ESTABLISHED },
    { state: 'client closed', flowState: flow.FIN },
  ] as const
  it.each(states)('without an entry gets one: $state', ({ state, flowState }) => {
    const bench = new Bench()
    bench.reconcile([{ port: 1, state }])
    expect([bench.stateOf(1), bench.local.restored]).toEqual([flowState, 1])
    const entry = bench.find(1)
    expect(bench.flows.destination[entry]).toBe(flow.LOCAL)
    // The entry is as if handed over: nothing is known of its sequence numbers yet.
    expect([bench.flows.initialSequence[entry], bench.flows.nextSequence[entry]]).toEqual([0, 0])
  })

  it('that is half-open gets an entry that accepts a retransmitted SYN, and a different SYN is rebalanced', () => {
    const h = new Harness()
    h.core.reconcileLocal(socketsOn(P1, [{ port: 40_000, state: 'handshake' }], h.nowMs))
    while (h.core.reconciling) h.core.reconcileStep(h.nowMs)
    expect([h.send(tcpPacket()), h.send(tcpPacket())]).toEqual(['local', 'local'])
    expect(h.send(tcpPacket({ sequence: 77 }))).toBe('mac b')
  })

  it.each([flow.HALF_OPEN, flow.FIN, flow.RST])('that is established reopens a local entry in state %i', (state) => {
    const bench = new Bench()
    bench.insert(1, state)
    bench.nowMs += GRACE_MS - 1
    bench.reconcile([{ port: 1 }])
    expect(bench.stateOf(1), 'within the grace').toBe(state)
    bench.nowMs += 1
    bench.reconcile([{ port: 1 }])
    expect(bench.stateOf(1)).toBe(flow.ESTABLISHED)
  })

  it('does not change an entry that points to another node', () => {
    const bench = new Bench()
    bench.insert(1, flow.ESTABLISHED, OTHER)
    bench.nowMs += 60_000
    bench.reconcile([{ port: 1 }])
    expect(bench.flows.destination[bench.find(1)]).toBe(OTHER)
    expect([bench.local.elsewhere, bench.local.restored]).toEqual([1, 0])
  })

  it('keeps its entry beyond the idle timeout', () => {
    const bench = new Bench()
    bench.insert(1)
    bench.insert(2, flow.FIN)
    const timeoutMs = flow.FLOW_TIMEOUT_MS[flow.ESTABLISHED]!
    const entries = [bench.find(1), bench.find(2)]
    for (let elapsedMs = 0; elapsedMs < 2 * timeoutMs; elapsedMs += 60_000) {
      bench.nowMs += 60_000
      bench.reconcile([{ port: 1 }, { port: 2, state: 'client closed' }])
      for (let i = 0; i < 4; i++) bench.flows.expire(bench.nowMs)
    }
    expect([bench.find(1), bench.find(2)]).toEqual(entries)
    expect(bench.local.restored).toBe(0)
  })

  it('gets no entry in a full table, without side effects', () => {
    const bench = new Bench(16)
    for (let port = 100; port < 116; port++) bench.insert(port, flow.ESTABLISHED, OTHER)
    bench.reconcile([{ port: 1 }])
    expect([bench.stateOf(1), bench.flows.entries, bench.local.restored]).toEqual([flow.FREE, 16, 0])
  })
})

describe('reconciliation', () => {
  it('runs in steps, and continues with the newest list that arrived meanwhile', () => {
    const bench = new Bench(65_536)
    const list = (count: number) =>
      socketsOn(
        P1,
        Array.from({ length: count }, (_, i) => ({ port: i + 1 })),
        bench.nowMs,
      )
    bench.local.begin(list(3_000))
    bench.local.step(bench.nowMs)
    expect(bench.local.restored).toBeGreaterThan(0)
    expect(bench.local.restored).toBeLessThan(500)
    bench.local.begin(list(4_000))
    bench.local.begin(list(3_500))
    let slices = 1
    for (; bench.local.pending; slices++) bench.local.step(bench.nowMs)
    expect(bench.local.restored).toBe(3_500)
    expect(slices).toBeGreaterThan(25)
    expect(slices).toBeLessThan(45)
  })

  it('matches a reference model, whatever happens between lists', async () => {
    await fc.assert(fc.property(HISTORY, follow), { numRuns: 300 })
  })

  it(
    'never removes listed, new or redirected flows, even if the table changes between steps',
    { tags: 'long' },
    async () => {
      await fc.assert(fc.property(HISTORY, fc.nat(), changeBetweenSlices), { numRuns: 50 })
    },
  )
})

// ── the model ────────────────────────────────────────────────────────────────────────────────────────────────────────

type Action =
  | { do: 'open' | 'close'; port: number; state: number; local: boolean }
  | { do: 'list'; listed: number[]; state: NonNullable<SocketSpec['state']>; lateMs: number; complete: boolean }
  | { do: 'wait'; ms: number }

const PORTS = 12
const action: fc.Arbitrary<Action> = fc.oneof(
  fc.record({
    do: fc.constantFrom('open' as const, 'close' as const),
    port: fc.integer({ min: 1, max: PORTS }),
    state: fc.constantFrom(flow.HALF_OPEN, flow.ESTABLISHED, flow.ESTABLISHED, flow.FIN, flow.RST),
    local: fc.boolean(),
  }),
  fc.record({
    do: fc.constant('list' as const),
    listed: fc.uniqueArray(fc.integer({ min: 1, max: PORTS }), { maxLength: PORTS }),
    state: fc.constantFrom(
      'established' as const,
      'established' as const,
      'handshake' as const,
      'client closed' as const,
    ),
    lateMs: fc.nat(1_500),
    complete: fc.integer({ min: 0, max: 9 }).map((n) => n > 0),
  }),
  fc.record({ do: fc.constant('wait' as const), ms: fc.nat(1_500) }),
)
const HISTORY = fc.array(action, { maxLength: 80 })

interface ModelFlow {
  state: number
  local: boolean
  sinceMs: number
  missedIn: number
}

/** Compares the table with the rules in words: flows in a map, lists as sets. */
function follow(history: readonly Action[]): void {
  const bench = new Bench()
  const model = new Map<number, ModelFlow>()
  let round = 0
  let previousMs = -Infinity
  let takenMs = -Infinity
  let seen = false
  for (const step of history) {
    if (step.do === 'wait') {
      bench.nowMs += step.ms
    } else if (step.do !== 'list') {
      const entry = bench.find(step.port)
      if (step.do === 'close') {
        if (entry >= 0) bench.flows.remove(entry)
        model.delete(step.port)
      } else if (entry >= 0) {
        bench.flows.setState(entry, step.state, bench.nowMs)
        Object.assign(model.get(step.port)!, { state: step.state, sinceMs: bench.nowMs })
      } else {
        bench.insert(step.port, step.state, step.local ? flow.LOCAL : OTHER)
        model.set(step.port, { state: step.state, local: step.local, sinceMs: bench.nowMs, missedIn: -1 })
      }
    } else {
      round++
      previousMs = takenMs
      takenMs = bench.nowMs - step.lateMs
      const specs = step.listed.map((port) => ({ port, state: step.state }))
      bench.local.begin({ ...socketsOn(P1, specs, takenMs), complete: step.complete })
      while (bench.local.pending) bench.local.step(bench.nowMs)
      for (const port of step.listed) {
        seen = true
        const known = model.get(port)
        const wanted = { established: flow.ESTABLISHED, handshake: flow.HALF_OPEN, 'client closed': flow.FIN }[
          step.state as 'established'
        ]
        if (known === undefined) model.set(port, { state: wanted, local: true, sinceMs: bench.nowMs, missedIn: -1 })
        else if (!known.local || step.state !== 'established' || known.state === flow.ESTABLISHED) continue
        else if (known.sinceMs + GRACE_MS <= takenMs) Object.assign(known, { state: wanted, sinceMs: bench.nowMs })
      }
      for (const [port, known] of step.complete ? model : []) {
        if (!known.local || known.state !== flow.ESTABLISHED || step.listed.includes(port) || !seen) continue
        if (known.missedIn === round - 1 && known.sinceMs + GRACE_MS <= previousMs) model.delete(port)
        else known.missedIn = round
      }
    }
    const actual = Array.from({ length: PORTS }, (_, i) => bench.stateOf(i + 1))
    const expected = actual.map((_, i) => model.get(i + 1)?.state ?? flow.FREE)
    expect(actual, JSON.stringify(step)).toEqual(expected)
  }
}

/** Reconciles in slices of a few entries each, with a flow that comes or goes after every slice. */
function changeBetweenSlices(history: readonly Action[], salt: number): void {
  const bench = new Bench(65_536)
  let dice = salt
  for (const step of history) {
    bench.nowMs += 400
    if (step.do !== 'list') continue
    const takenMs = bench.nowMs - step.lateMs
    bench.local.begin(
      socketsOn(
        P1,
        [...step.listed, ...range(1_500)].map((port) => ({ port })),
        takenMs,
      ),
    )
    while (bench.local.pending) {
      const before = new Map(range(40).map((port) => [port + 2_000, bench.find(port + 2_000)]))
      const spared = [...before.entries()].filter(
        ([, entry]) =>
          entry >= 0 && (bench.flows.destination[entry] !== flow.LOCAL || bench.flows.queuedAtMs(entry) > takenMs),
      )
      bench.local.step(bench.nowMs)
      for (const [port, entry] of spared) expect(bench.find(port)).toBe(entry)
      dice = (dice * 1_103_515_245 + 12_345) >>> 0
      const port = 2_001 + ((dice >>> 16) % 40)
      const entry = bench.find(port)
      if (entry >= 0 && dice % 3 === 0) bench.flows.remove(entry)
      else if (entry < 0) bench.insert(port, flow.ESTABLISHED, dice % 2 === 0 ? flow.LOCAL : OTHER)
    }
    for (const port of range(1_500)) expect(bench.stateOf(port)).toBe(flow.ESTABLISHED)
  }
}

function range(count: number): number[] {
  return Array.from({ length: count }, (_, i) => i + 1)
}

describe('in the core', () => {
  const ack = (sourcePort: number): Uint8Array => tcpPacket({ sourcePort, destination: P1, flags: 'A' })
  const syn = (sourcePort: number): Uint8Array => tcpPacket({ sourcePort, destination: P1, flags: 'S', sequence: 7 })
  function reconcile(harness: Harness, specs: readonly SocketSpec[]): void {
    harness.core.reconcileLocal(socketsOn(P1, specs, harness.nowMs))
    while (harness.core.reconciling) harness.core.reconcileStep(harness.nowMs)
  }

  it('a flow whose entry was lost stays local, and a flow whose socket is gone is rebalanced', () => {
    const harness = new Harness({ localLimit: Infinity })
    expect([harness.send(syn(1)), harness.send(ack(1))]).toEqual(['local', 'local'])
    // From now on everything new goes away.
    harness.change({ tables: [{ ...harness.snapshot.tables[0]!, localLimit: 0, ring: Uint16Array.of(B) }] })
    reconcile(harness, [{ port: 1 }, { port: 2 }])
    expect([harness.send(ack(1)), harness.send(ack(2)), harness.send(syn(2))]).toEqual(['local', 'local', 'local'])
    for (let i = 0; i < 2; i++) {
      harness.nowMs += 2 * GRACE_MS
      reconcile(harness, [{ port: 1 }])
    }
    expect([harness.send(syn(1)), harness.send(syn(2))]).toEqual(['local', 'mac b'])
  })

  it.each([false, true])('the count follows the socket list and then later packets; stateless: %s', (stateless) => {
    const harness = new Harness({
      localLimit: Infinity,
      stateless,
      ring: stateless ? Uint16Array.of(SELF) : new Uint16Array(),
    })
    for (const port of [1, 2, 3]) {
      harness.send(syn(port))
      harness.send(ack(port))
    }
    expect(harness.core.activeFlows(Infinity)).toBe(3)
    for (let i = 0; i < 3; i++) {
      harness.nowMs += 2 * GRACE_MS
      reconcile(harness, [
        { port: 1 },
        { port: 7 },
        { port: 8, state: 'client closed' },
        { port: 9, state: 'handshake' },
      ])
      expect(harness.core.activeFlows(Infinity)).toBe(2)
    }
    harness.send(tcpPacket({ sourcePort: 7, destination: P1, flags: 'FA' }))
    expect(harness.core.activeFlows(Infinity)).toBe(1)
    expect(harness.send(syn(4))).toBe('local')
    expect(harness.core.activeFlows(Infinity)).toBe(2)
    harness.core.tick(harness.nowMs)
    expect([harness.count('localRemoved'), harness.count('localRestored')]).toEqual([2, 3])
  })

  it.each<[string, SocketSpec[]]>([
    ['half-closed', [{ port: 2, state: 'server closed' }]],
    ['gone', []],
  ])("a flow is subtracted once if its socket is %s before the client's FIN", (_title, closed) => {
    const harness = new Harness({ localLimit: Infinity })
    const open = (port: number) => [syn(port), ack(port)].map((packet) => harness.send(packet))
    const close = (sourcePort: number) => harness.send(tcpPacket({ sourcePort, destination: P1, flags: 'FA' }))
    const steps = [
      () => [1, 2].map(open),
      () => reconcile(harness, [{ port: 1 }, ...closed]),
      () => close(2),
      () => open(2),
      () => close(2),
      () => close(1),
    ]
    const counts = steps.map((step) => {
      harness.nowMs += 200
      step()
      return harness.core.activeFlows(Infinity)
    })
    expect(counts).toEqual([2, 1, 1, 2, 1, 0])
  })

  it('flows without a visible socket are counted too', () => {
    const harness = new Harness({ localLimit: Infinity })
    harness.send(syn(1))
    harness.send(ack(1))
    for (let i = 0; i < 4; i++) {
      harness.nowMs += 2 * GRACE_MS
      reconcile(harness, [])
      expect(harness.core.activeFlows(Infinity)).toBe(1)
    }
  })
})

it.each(CHECK_SOURCES)("a health check's socket gets no entry: from %s", (_title, client) => {
  const bench = new Bench()
  bench.local.begin(socketsWithCheck(client))
  while (bench.local.pending) bench.local.step(bench.nowMs)
  expect([bench.flows.entries, bench.stateOf(2)]).toEqual([1, flow.ESTABLISHED])
})

it.each([
  ['CLOSE_WAIT', 'client closed', 0, true],
  ['a long-lived connection', 'established', GRACE_MS, true],
  ['a short connection', 'established', 0, false],
] as const)('a closed flow is half-closed only while its socket is listed: %s', (_, state, ageMs, isHalfClosed) => {
  const bench = new Bench()
  const entry = bench.insert(1)
  bench.nowMs += ageMs
  bench.reconcile([{ port: 1, state }])
  bench.flows.setState(entry, flow.FIN, bench.nowMs)
  expect(bench.local.isHalfClosed(entry)).toBe(isHalfClosed)
  bench.reconcile([KNOWN])
  expect(bench.local.isHalfClosed(entry)).toBe(false)
})
