/**
 * A deterministic cluster: real protocol cores and encoding, with a simulated clock and network. Every input passes
 * through `run`, which delays it while the node is paused, and every message is serialized. Connections are modeled
 * only as far as the cores see them: reachable neighbors are connected, other members connect on demand, a killed
 * daemon refuses connections, and a partition drops traffic silently. A lost segment delays all later data, as in TCP.
 */
import { lanConfig, type GossipConfig } from '../../../gossip/config.ts'
import { GossipCore, type GossipCoreOptions, type CoreOutput } from '../../../gossip/members/core.ts'
import type { RecordReader, SignedRecord } from '../../../gossip/members/member-record.ts'
import type { Signer } from '../../../gossip/members/identity.ts'
import { decodeMessage, encodeMessage, type Message } from '../../../gossip/members/messages.ts'
import type { Member, MemberStatus, MembershipEvent, OwnRecord } from '../../../gossip/types.ts'
import { cachedReader, cachedVerifier, nodeAddressOf } from '../../../lab/simulate/identities.ts'
import { VirtualClock } from '../../../lab/simulate/virtual-clock.ts'
import { recordOf, seededRandom, signerOf } from './fixtures.ts'

export interface Host {
  index: number
  id: string
  core: GossipCore
  /** Whether the daemon runs and the host is up. */
  up: boolean
  pausedUntilMs: number
  /** Time for which the next tick is scheduled. */
  tickAtMs: number
  events: { atMs: number; event: MembershipEvent }[]
}

/** Shortest and longest latency, one way, ms. */
const LATENCY_MS = [0.2, 1.2] as const
/** Time from the end of a connection to the answer of the redial. */
const REDIAL_MS = 5
/** Time after which a frame that cannot be delivered is given up. */
const UNREACHABLE_MS = 1_000
/** TCP's least retransmission timeout. */
const RETRANSMIT_MS = 200
/**
 * Bytes that the wire adds to a message: Ethernet, IP, TCP with timestamps, noise, yamux, frame; and those of a bare TCP
 * acknowledgement.
 */
const FRAME_BYTES = 100
const ACKNOWLEDGEMENT_BYTES = 66
/** Longest time after which a pair that was cut notices that it can talk again. */
const REDIAL_LOOP_MS = 2_000

export class VirtualCluster {
  /** Bytes of messages alone; `wireBytes`: with what the wire adds to each. */
  bytes = 0
  wireBytes = 0
  messages = 0
  /** Share of segments lost. */
  loss = 0
  readonly hosts: Host[] = []
  readonly config: Readonly<GossipConfig>
  readonly random: () => number
  readonly #clock = new VirtualClock()
  readonly #signers: Signer[]
  readonly #verify = cachedVerifier()
  readonly #readRecord: RecordReader
  readonly #byId = new Map<string, Host>()
  readonly #cut = new Set<string>()
  readonly #connected = new Set<string>()
  /** Time at which the last message of each direction of each pair arrives. */
  readonly #busyUntilMs = new Map<string, number>()

  constructor(seed: number, signers: Signer[], config: Partial<GossipConfig> = {}) {
    this.random = seededRandom(seed)
    this.#signers = signers
    this.config = lanConfig(config)
    this.#readRecord = cachedReader(signers.map(({ id }) => id))
  }

  static async create(seed: number, size: number, config: Partial<GossipConfig> = {}): Promise<VirtualCluster> {
    const signers = await Promise.all(Array.from({ length: size }, (_, index) => signerOf(index)))
    return new VirtualCluster(seed, signers, config)
  }

  get nowMs(): number {
    return this.#clock.now()
  }

  /** Starts host 0, and all others at random moments of the first 100 ms; each dials host 0. */
  startAll(): void {
    this.start(0)
    for (let index = 1; index < this.#signers.length; index++) {
      this.start(index)
      this.at(this.nowMs + this.random() * 100, () => this.connect(index, 0))
    }
  }

  start(index: number, incarnation = 1, memory: Pick<GossipCoreOptions, 'dismissed'> = {}): Host {
    const signer = this.#signers[index]!
    const core = new GossipCore({
      config: this.config,
      signer,
      verify: this.#verify,
      readRecord: this.#readRecord,
      record: recordOf(index),
      software: 'test',
      incarnation,
      random: this.random,
      nowMs: this.nowMs,
      ...memory,
    })
    const host: Host = { index, id: signer.id, core, up: true, pausedUntilMs: 0, tickAtMs: Infinity, events: [] }
    this.hosts[index] = host
    this.#byId.set(host.id, host)
    this.#schedule(host)
    return host
  }

  /** Starts all hosts as if they had known each other for long. */
  startAcquainted(count = this.#signers.length): void {
    for (let index = 0; index < count; index++) this.start(index)
    const records = this.hosts.map(({ core }) => introduction(core.connected(this.nowMs, this.host(0).id)))
    for (const host of this.hosts) {
      const others = records.filter((_, index) => index !== host.index)
      this.#input(host, (core) => {
        return core.receive(this.nowMs, host.id, {
          type: 'push',
          delta: { records: others, statusUpdates: [] },
          wants: [],
        })
      })
    }
  }

  host(index: number): Host {
    return this.hosts[index]!
  }

  /** Cuts the power of a host: nothing answers, nothing is refused. */
  crash(index: number): void {
    this.host(index).up = false
    this.#dropConnections(index)
  }

  /** Kills the daemon with kill -9: its connections end at once, and dialling it again is refused. */
  killDaemon(index: number): void {
    this.crash(index)
    for (const peer of this.hosts) {
      if (peer.index === index || this.#cut.has(`${peer.index}>${index}`)) continue
      this.at(this.nowMs + this.#latency(), () =>
        this.#input(peer, (core) => core.closed(this.nowMs, this.host(index).id)),
      )
      this.at(this.nowMs + REDIAL_MS + this.#latency(), () =>
        this.#input(peer, (core) => core.refused(this.nowMs, this.host(index).id)),
      )
    }
  }

  /** Lets a host do nothing for a while; messages that were to reach it wait. */
  pause(index: number, ms: number): void {
    this.host(index).pausedUntilMs = this.nowMs + ms
  }

  /** Lets nothing pass from `a` to `b`. */
  cut(a: number, b: number): void {
    this.mute(a, b)
    this.#connected.delete(pair(a, b))
  }

  heal(): void {
    this.#cut.clear()
    for (const a of this.hosts) {
      for (const b of this.hosts) {
        if (a.index < b.index)
          this.at(this.nowMs + this.random() * REDIAL_LOOP_MS, () => this.connect(a.index, b.index))
      }
    }
  }

  /** Lets nothing pass from `a` to `b`, and neither notices: a switch that fails silently. */
  mute(a: number, b: number): void {
    this.#cut.add(`${a}>${b}`)
  }

  leave(index: number): void {
    this.#input(this.host(index), (core) => core.leave(this.nowMs))
  }

  setRecord(index: number, changes: Partial<OwnRecord>): void {
    this.#input(this.host(index), (core) => core.setRecord(this.nowMs, recordOf(index, changes)))
  }

  connect(a: number, b: number): void {
    const key = pair(a, b)
    if (this.#connected.has(key) || !this.hosts[a]?.up || !this.hosts[b]?.up) return
    if (this.#cut.has(`${a}>${b}`) || this.#cut.has(`${b}>${a}`)) return
    this.#connected.add(key)
    this.#input(this.host(a), (core) => core.connected(this.nowMs, this.host(b).id, nodeAddressOf(b)))
    this.#input(this.host(b), (core) => core.connected(this.nowMs, this.host(a).id, nodeAddressOf(a)))
  }

  at(atMs: number, run: () => void): void {
    this.#clock.at(atMs, run)
  }

  /** Runs until the condition holds (then true), or until `ms` have passed (then false). */
  run(ms: number, condition: () => boolean = () => false): boolean {
    let checkAtMs = -Infinity
    // The condition is checked once per millisecond: some conditions look at every view.
    const isDone = (): boolean => {
      if (this.nowMs < checkAtMs) return false
      checkAtMs = this.nowMs + 1
      return condition()
    }
    return this.#clock.run(ms, isDone) || condition()
  }

  /** Member `subject` as `viewer` sees it; undefined if it has never heard of it. */
  view(viewer: number, subject: number): Member | undefined {
    return this.host(viewer).core.member(this.nowMs, this.host(subject).id)
  }

  /** Whether every host that is up sees the subject in this status (the subject itself left out). */
  allSee(subject: number, status: MemberStatus): boolean {
    return this.hosts.every((h) => !h.up || h.index === subject || this.view(h.index, subject)?.status === status)
  }

  converged(): boolean {
    const up = this.hosts.filter((h) => h.up)
    return up.length === this.#signers.length && up.every((h) => this.allSee(h.index, 'alive'))
  }

  /** Deaths pronounced so far, by anybody, of hosts that are up. */
  wrongDeaths(): string[] {
    return this.hosts.flatMap((h) =>
      h.events.flatMap(({ atMs, event }) =>
        event.type === 'status' && event.member.status === 'dead'
          ? [`${h.index} says ${event.member.record.name} is dead at ${Math.round(atMs)}`]
          : [],
      ),
    )
  }

  #input(host: Host, act: (core: GossipCore) => CoreOutput[]): void {
    if (!host.up) return
    if (host.pausedUntilMs > this.nowMs) {
      this.at(host.pausedUntilMs, () => this.#input(host, act))
      return
    }
    for (const output of act(host.core)) this.#handle(host, output)
    this.#schedule(host)
  }

  #handle(host: Host, output: CoreOutput): void {
    if (output.type === 'event') {
      host.events.push({ atMs: this.nowMs, event: output.event })
      if (output.event.type === 'joined') {
        const other = this.#byId.get(output.event.member.record.id)
        if (other !== undefined) this.at(this.nowMs + REDIAL_MS, () => this.#dialNeighbour(host, other))
      }
      return
    }
    if (output.type === 'setting') return
    if (output.type === 'forged') throw new Error(`${host.index} takes what an honest member said for forged`)
    const to = this.#byId.get(output.to)
    if (to === undefined) return
    if (this.#connected.has(pair(host.index, to.index))) this.#send(host, to, output.message)
    else if (this.#cut.has(`${host.index}>${to.index}`) || !to.up) {
      this.at(this.nowMs + UNREACHABLE_MS, () => this.#input(host, (core) => core.unreachable(this.nowMs, to.id)))
    } else {
      const { message } = output
      this.at(this.nowMs + REDIAL_MS, () => {
        this.connect(host.index, to.index)
        this.#send(host, to, message)
      })
    }
  }

  #dialNeighbour(host: Host, other: Host): void {
    if (host.core.isNeighbour(other.id)) this.connect(host.index, other.index)
  }

  #send(host: Host, to: Host, message: Message): void {
    const bytes = encodeMessage(message)
    this.messages++
    this.bytes += bytes.length
    // Every ack is acknowledged by itself; a ping's acknowledgement rides on the answer.
    this.wireBytes += bytes.length + FRAME_BYTES + (message.type === 'ping' ? 0 : ACKNOWLEDGEMENT_BYTES)
    if (!this.#canReach(host.index, to.index)) return
    this.at(this.#arrivalMs(host, to), () => {
      const verdict = decodeMessage(bytes)
      if (!verdict.ok) throw new Error(`a core sent what a core cannot read: ${verdict.reason}`)
      this.#input(to, (core) => core.receive(this.nowMs, host.id, verdict.message))
    })
  }

  #arrivalMs(host: Host, to: Host): number {
    let atMs = this.nowMs + this.#latency()
    if (this.loss === 0) return atMs
    for (let tries = 0; this.random() < this.loss && tries < 6; tries++) atMs += RETRANSMIT_MS * 2 ** tries
    const direction = `${host.index}>${to.index}`
    atMs = Math.max(atMs, this.#busyUntilMs.get(direction) ?? 0)
    this.#busyUntilMs.set(direction, atMs)
    return atMs
  }

  #schedule(host: Host): void {
    const atMs = host.core.nextTickMs
    if (atMs >= host.tickAtMs) return
    host.tickAtMs = atMs
    this.at(atMs, () => {
      if (host.tickAtMs !== atMs) return
      this.#input(host, (core) => {
        host.tickAtMs = Infinity
        return core.tick(this.nowMs)
      })
    })
  }

  #canReach(from: number, to: number): boolean {
    return this.host(to).up && !this.#cut.has(`${from}>${to}`)
  }

  #dropConnections(index: number): void {
    for (const other of this.hosts) this.#connected.delete(pair(index, other.index))
  }

  #latency(): number {
    return LATENCY_MS[0] + this.random() * (LATENCY_MS[1] - LATENCY_MS[0])
  }
}

function pair(a: number, b: number): string {
  return a < b ? `${a}-${b}` : `${b}-${a}`
}

function introduction(outputs: CoreOutput[]): SignedRecord {
  for (const output of outputs) {
    if (output.type === 'send' && output.message.type === 'ping') return output.message.delta.records[0]!
  }
  throw new Error('a core greets nobody')
}
