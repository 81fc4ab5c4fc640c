/** Simulates clients, an entry node and backend nodes around an outlier detector, in virtual time. */
import type { HandshakeClients } from '../../../../../datapath/datapath.ts'
import { ROW_CLIENT_BITS } from '../../../../../datapath/rules/handshakes-layout.generated.ts'
import { exponential, indexByShare, randomStream } from '../../../../../lab/simulate/random.ts'
import { addCounts, NO_COUNTS, type Counts } from '../../../../../node/features/health/ejection/handshake-history.ts'
import { OutlierDetector, type Change } from '../../../../../node/features/health/ejection/outlier-detector.ts'
import type { Restriction } from '../../../../../node/state/inputs.ts'

const STEP_MS = 10
const REPORT_MS = 100
/** Pauses between the SYNs of a Linux 6.5 client; it gives up after the last one. */
const RETRANSMIT_MS = [1_000, 1_000, 1_000, 1_000, 1_000, 2_000, 4_000, 8_000]
export const SELF = 'h1'

export interface Traffic {
  seconds: number
  /** Real connections a second. */
  rate: number
  mode: 'dsr' | 'node-ip'
  /** `spread`: evenly. `idle`: everything to h2 while it is unrestricted. `local`: the same for this node. `hash`: fixed slots. */
  placement: 'spread' | 'idle' | 'local' | 'hash' | 'affinity'
  /** The client of a new connection. With `affinity`, client 0 belongs to h1, 1 to h2 and so on. Default: any client. */
  client?: (nowMs: number, random: number) => number
  /** Connections in addition to `rate`, as pairs of start time and client. */
  scheduled?: readonly (readonly [number, number])[]
  nodes?: number
  /** What a backend node does with a SYN; undefined: it answers. */
  fault?: (node: string, nowMs: number, random: number, client: number) => 'drop' | 'reject' | undefined
  /** Probability that a packet between a client and the cluster is lost. */
  loss?: (nowMs: number) => number
  /** Fraction of clients that never receive a reply. */
  deaf?: number
  /** Forged SYNs a second. */
  forged?: (nowMs: number) => number
  roundTripMs?: number
  /** Time after which nothing is heard from h2. */
  deadMs?: number
}

export interface Outcome {
  changes: (Change & { atMs: number })[]
  /** Clients that gave up or were refused. */
  lost: number
  /** Start times of the clients whose first SYN met a fault. */
  exposedMs: number[]
  /** Fraction of the time in which some node was restricted. */
  restricted: number
}

export function simulate(traffic: Traffic, seed: number): Outcome {
  const { seconds, rate, mode, placement, nodes = 3, roundTripMs = 40, deaf = 0, deadMs = Infinity } = traffic
  const random = randomStream(seed, 'traffic')
  const ids = Array.from({ length: nodes }, (_, i) => `h${i + 1}`)
  const detector = new OutlierDetector('tcp')
  detector.hasAffinity = placement === 'affinity'
  const clientRandom = randomStream(seed, 'clients')
  const anyClient = () => Math.floor(clientRandom() * 1_000_000)
  const outcome: Outcome = { changes: [], lost: 0, exposedMs: [], restricted: 0 }
  const timers = new Map<number, (() => void)[]>()
  const report = new Map<string, { counts: Counts; clients: HandshakeClients }>()
  let restrictions = new Map<string, Restriction>()
  let nowMs = 0

  const after = (ms: number, act: () => void) => timers.set(nowMs + ms, [...(timers.get(nowMs + ms) ?? []), act])
  const count = (id: string, client: number, some: Partial<Counts>): void => {
    const { counts, clients } = report.get(id) ?? {
      counts: NO_COUNTS,
      clients: { started: 0, failed: 0, completed: 0 },
    }
    const bit = 1 << (client % ROW_CLIENT_BITS)
    if (some.started) clients.started |= bit
    if (some.retransmitted || some.refused) clients.failed |= bit
    if (some.completed) clients.completed |= bit
    report.set(id, { counts: addCounts(counts, { ...NO_COUNTS, ...some }), clients })
  }
  const isLost = () => random() < (traffic.loss?.(nowMs) ?? 0)
  const isRelayed = (id: string) => mode === 'node-ip' && id !== SELF
  const shareOf = (id: string) => restrictions.get(id)?.share ?? 1
  const isRefusing = (id: string) => restrictions.get(id)?.isRefusing === true
  const spread = (among: readonly string[]): string => {
    const total = among.reduce((sum, id) => sum + shareOf(id), 0)
    if (total === 0) return SELF
    const shares = among.map((id) => shareOf(id) / total)
    return among[indexByShare(random, shares)]!
  }
  const place = (client: number): string => {
    if (placement === 'affinity') {
      return ids.map((_, i) => ids[(client + i) % nodes]!).find((id) => shareOf(id) > 0) ?? SELF
    }
    if (placement === 'spread') return spread(ids)
    if (placement === 'hash') {
      const slot = ids[Math.floor(random() * nodes)]!
      return isRefusing(slot) ? SELF : slot
    }
    const preferred = placement === 'idle' ? 'h2' : SELF
    return random() < shareOf(preferred) ? preferred : spread(ids.filter((id) => id !== preferred))
  }

  const connect = (client: number): void => {
    const isDeaf = random() < deaf
    let backend: string | undefined
    let isReplied = false
    /** @returns whether the client is done */
    const arrive = (attempt: number): boolean => {
      const previous = backend
      if (previous !== undefined) {
        count(previous, client, { retransmitted: 1 })
        const moves = isRelayed(previous) ? !isReplied : isRefusing(previous)
        if (placement === 'affinity') backend = isRefusing(previous) && !isReplied ? place(client) : previous
        else if (moves) backend = placement === 'hash' ? SELF : spread(ids.filter((id) => id !== previous))
      }
      const id = (backend ??= place(client))
      if (id !== previous) count(id, client, { started: 1 })
      const fault = traffic.fault?.(id, nowMs, random(), client)
      if (fault !== undefined && attempt === 0) outcome.exposedMs.push(nowMs)
      if (fault === 'reject' && isRelayed(id)) count(id, client, { refused: 1 })
      else if (fault === 'reject') return ++outcome.lost > 0
      if (fault !== undefined) return false
      if (isRelayed(id) && !isReplied) count(id, client, { replied: 1 })
      isReplied = true
      if (isDeaf || isLost()) return false
      // After a lost ACK, the client's retransmitted request completes the handshake.
      after(roundTripMs + (isLost() ? 300 : 0), () => count(id, client, { completed: 1 }))
      return true
    }
    const send = (attempt: number): void => {
      if (!isLost() && arrive(attempt)) return
      if (attempt === RETRANSMIT_MS.length) outcome.lost++
      else after(RETRANSMIT_MS[attempt]!, () => send(attempt + 1))
    }
    send(0)
  }

  for (const [atMs, client] of traffic.scheduled ?? []) after(atMs, () => connect(client))
  let nextMs = exponential(random, 1_000 / rate)
  for (; nowMs < seconds * 1_000; nowMs += STEP_MS) {
    for (const act of timers.get(nowMs) ?? []) act()
    timers.delete(nowMs)
    for (; nextMs <= nowMs; nextMs += exponential(random, 1_000 / rate))
      connect(traffic.client?.(nowMs, clientRandom()) ?? anyClient())
    // Forged SYNs are placed in up to five batches a step.
    const forged = Math.floor(((traffic.forged?.(nowMs) ?? 0) * STEP_MS) / 1_000 + random())
    const batch = Math.ceil(forged / 5)
    for (let sent = 0; sent < forged; sent += batch) {
      const client = anyClient()
      const id = place(client)
      const isAnswered = isRelayed(id) && traffic.fault?.(id, nowMs, random(), client) === undefined
      count(id, client, { started: batch, replied: isAnswered ? batch : 0 })
    }
    if (nowMs % REPORT_MS !== 0) continue
    for (const [id, { counts, clients }] of report) detector.observe(id, counts, clients, nowMs)
    report.clear()
    const heardMs = (id: string) => Math.min(nowMs - 200, id === 'h2' ? deadMs : Infinity)
    detector.setCandidates(
      ids.map((id) => ({ id, life: '1', isSelf: id === SELF, isAvailable: true, heardMs: heardMs(id) })),
    )
    outcome.changes.push(...detector.evaluate(nowMs).map((change) => ({ ...change, atMs: nowMs })))
    restrictions = detector.restrictions()
    if (restrictions.size > 0) outcome.restricted += REPORT_MS / (seconds * 1_000)
  }
  return outcome
}
