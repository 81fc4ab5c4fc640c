/**
 * A small cluster of protocol cores in virtual time on a perfect network. One member is compromised: it participates
 * normally and also sends the fuzzer's messages. Every message passes through the codec, and the invariants in `Harm`
 * are checked after every input.
 */
import { lanConfig } from '../../../gossip/config.ts'
import { GossipCore, type CoreOutput } from '../../../gossip/members/core.ts'
import type { Signer, Verifier } from '../../../gossip/members/identity.ts'
import { decodeMessage, encodeMessage, type Message } from '../../../gossip/members/messages.ts'
import type { Random } from '../../../lab/simulate/random.ts'
import { below, pick } from '../../../lab/harness/mutations.ts'
import { cheapSigner, cheapVerifier, coreOptions, inventedSigners, recordOf, signerOf } from './fixtures.ts'

/** Number of members that do as they should; one more is compromised, one more comes and goes. */
const HONEST = 5
export const MALICIOUS_NODE = HONEST
const VISITOR = HONEST + 1
const INVENTED = 24
/**
 * Largest number of members that anybody knows: small, so that invented members fill it; and they are forgotten soon, so that it
 * empties again.
 */
export const MEMBERS_MAX = 20
const FORGET_AFTER_MS = 20_000
/** Largest number of sends and events that one message may cause: a full delta of strangers is 256 events. */
const OUTPUTS_PER_INPUT_MAX = 300
/** Largest numbers of signatures that one message may make a member compute (0.1 ms each, really) and check. */
const SIGNED_PER_INPUT_MAX = 4
const VERIFIED_PER_INPUT_MAX = 600
/** Number of original messages that are kept, for mutation and for replay. */
const CORPUS_MAX = 512

/** Something that nobody may achieve by messages. */
export class Harm extends Error {
  override readonly name = 'Harm'
}

interface Seat {
  core: GossipCore
  /** Incarnation as last seen. */
  incarnation: number
  /** Number of the liar's messages since that look. */
  heard: number
}

export class FuzzedCluster {
  nowMs = 0
  readonly corpus: Uint8Array[] = []
  readonly ids: readonly string[]
  readonly maliciousNode: Signer
  readonly invented: readonly Signer[]
  /** Most that one input has caused, and most that anybody has known. */
  readonly seen = { outputs: 0, signed: 0, verified: 0, members: 0, frameBytes: 0, incarnation: 0 }
  readonly #seats: Seat[]
  readonly #random: Random
  readonly #verify: Verifier
  readonly #config = lanConfig({ membersMax: MEMBERS_MAX, forgetAfterMs: FORGET_AFTER_MS, forgetQuietMs: 5_000 })
  readonly #signers: readonly Signer[]
  #signed = 0
  #verified = 0
  readonly #queue: { from: string; to: Seat; frame: Uint8Array }[] = []

  static async create(random: Random): Promise<FuzzedCluster> {
    const signers = await Promise.all(Array.from({ length: VISITOR + 1 }, (_, i) => signerOf(i)))
    return new FuzzedCluster(
      random,
      signers.map(({ id }) => cheapSigner(id)),
    )
  }

  private constructor(random: Random, signers: readonly Signer[]) {
    this.#random = random
    this.#signers = signers.map((signer) => ({ id: signer.id, sign: (bytes) => (this.#signed++, signer.sign(bytes)) }))
    this.invented = inventedSigners(random, INVENTED)
    const known = [...signers, ...this.invented]
    const verify = cheapVerifier(known)
    this.#verify = (...signed) => (this.#verified++, verify(...signed))
    this.maliciousNode = signers[MALICIOUS_NODE]!
    this.ids = known.map(({ id }) => id)
    this.#seats = signers.slice(0, VISITOR).map((_, i) => this.#seat(i))
    this.#acquaint(this.#seats)
    this.run(3_000)
    this.#visit()
  }

  get honest(): readonly Seat[] {
    return this.#seats.slice(0, HONEST)
  }

  /** Makes one member hear the liar's words. */
  say(frame: Uint8Array): 'heard' | 'refused' {
    const verdict = decodeMessage(frame)
    if (!verdict.ok) return 'refused'
    const seat = pick(this.#random, this.honest)
    seat.heard++
    try {
      this.#input(seat, (core) => core.receive(this.nowMs, this.maliciousNode.id, verdict.message))
    } catch (error) {
      throw new Harm(`${error instanceof Error ? error.message : String(error)}: ${shown(verdict.message)}`, {
        cause: error,
      })
    }
    return 'heard'
  }

  /** Lets time pass: ticks, and everything that members have to say to each other, at once. */
  run(ms: number): void {
    const untilMs = this.nowMs + ms
    for (;;) {
      this.#deliver()
      const next = Math.min(...this.#seats.map(({ core }) => core.nextTickMs))
      if (next > untilMs) break
      this.nowMs = Math.max(this.nowMs, next)
      for (const seat of this.#seats) {
        if (seat.core.nextTickMs <= this.nowMs) this.#input(seat, (core) => core.tick(this.nowMs))
      }
    }
    this.nowMs = untilMs
  }

  /** Makes something true and rare happen, so that there are accusations, refutations and changed records to lie with. */
  stir(): void {
    const [a, b] = [pick(this.#random, this.#seats), pick(this.#random, this.#seats)]
    const act = this.#random()
    if (act < 0.4) this.#input(this.#seats[MALICIOUS_NODE]!, (core) => core.refused(this.nowMs, b.core.id))
    else if (act < 0.6) this.#input(a, (core) => core.closed(this.nowMs, b.core.id))
    else if (act < 0.8) this.#input(a, (core) => core.connected(this.nowMs, b.core.id))
    else {
      const index = this.#seats.indexOf(a)
      const record = recordOf(index, { capacity: 1 + below(this.#random, 9) })
      this.#input(a, (core) => core.setRecord(this.nowMs, record))
    }
    for (const seat of this.#seats) {
      seat.core.setLoad(this.nowMs, { load: this.#random(), source: 'flows', ageMs: 0 })
    }
  }

  /** Checks that, whatever was said, everybody knows everybody, all are alive, and nobody knows more than allowed. */
  check(): void {
    for (const seat of this.honest) {
      const { core } = seat
      this.#checkIncarnation(seat)
      const members = core.members(this.nowMs)
      this.seen.members = Math.max(this.seen.members, members.length)
      if (members.length > MEMBERS_MAX) throw new Harm(`${members.length} members are known`)
      for (const { core: other } of this.honest) {
        const seen = members.find(({ record }) => record.id === other.id)
        if (seen === undefined) throw new Harm(`${other.id} is unknown`)
        if (seen.status === 'dead' || seen.status === 'left') throw new Harm(`${seen.record.name} is ${seen.status}`)
      }
    }
  }

  /**
   * Checks, after the liar has fallen silent, that nobody is suspected any more, and that all have the same view of each other.
   */
  checkCalm(): void {
    this.check()
    const view = ({ core }: Seat): string =>
      core
        .members(this.nowMs)
        .filter(({ record }) => this.honest.some((seat) => seat.core.id === record.id))
        .map(({ record, status }) => `${record.name} ${record.incarnation} ${status} ${record.capacity}`)
        .join('; ')
    const views = new Set(this.honest.map(view))
    if (views.size > 1) throw new Harm(`views differ: ${[...views].join(' | ')}`)
    if (/suspect/.test([...views][0]!)) throw new Harm(`still suspected: ${[...views][0]}`)
  }

  #seat(index: number): Seat {
    const options = { config: this.#config, verify: this.#verify, software: 'fuzz', random: this.#random }
    const core = new GossipCore({ ...coreOptions(index, this.#signers[index]!, options), nowMs: this.nowMs })
    return { core, incarnation: 1, heard: 0 }
  }

  #acquaint(seats: readonly Seat[]): void {
    for (const a of seats) {
      for (const b of seats) if (a !== b) this.#input(a, (core) => core.connected(this.nowMs, b.core.id))
    }
  }

  /** Lets one more member join and take its leave, so that its records are there to be replayed. */
  #visit(): void {
    const visitor = this.#seat(VISITOR)
    this.#seats.push(visitor)
    this.#acquaint(this.#seats)
    this.run(1_000)
    this.#input(visitor, (core) => core.leave(this.nowMs))
    this.run(1_000)
    this.#seats.pop()
  }

  #input(seat: Seat, act: (core: GossipCore) => CoreOutput[]): void {
    this.#signed = 0
    this.#verified = 0
    const outputs = act(seat.core)
    if (this.#seats.indexOf(seat) < HONEST) this.#checkOutputs(seat, outputs)
    for (const output of outputs) {
      if (output.type !== 'send') continue
      const frame = encodeMessage(output.message)
      this.seen.frameBytes = Math.max(this.seen.frameBytes, frame.length)
      if (frame.length > this.#config.frameBytesMax) throw new Harm(`a frame of ${frame.length} bytes`)
      this.#keep(frame)
      const to = this.#seats.find(({ core }) => core.id === output.to)
      if (to !== undefined) this.#queue.push({ from: seat.core.id, to, frame })
    }
  }

  #checkOutputs(seat: Seat, outputs: readonly CoreOutput[]): void {
    this.seen.outputs = Math.max(this.seen.outputs, outputs.length)
    this.seen.signed = Math.max(this.seen.signed, this.#signed)
    this.seen.verified = Math.max(this.seen.verified, this.#verified)
    if (outputs.length > OUTPUTS_PER_INPUT_MAX) throw new Harm(`one input caused ${outputs.length} outputs`)
    if (this.#signed > SIGNED_PER_INPUT_MAX) throw new Harm(`one input made a member sign ${this.#signed} times`)
    if (this.#verified > VERIFIED_PER_INPUT_MAX) throw new Harm(`one input had ${this.#verified} signatures checked`)
    for (const output of outputs) {
      if (output.type !== 'event' || output.event.type !== 'status') continue
      const { record, status } = output.event.member
      if ((status === 'dead' || status === 'left') && this.honest.some(({ core }) => core.id === record.id)) {
        throw new Harm(
          `${seat.core.members(this.nowMs).find(({ self }) => self)?.record.name} says ${record.name} is ${status}`,
        )
      }
    }
  }

  /** Checks that a member's own incarnation only grows, by two a message at most. */
  #checkIncarnation(seat: Seat): void {
    const own = seat.core.members(this.nowMs).find(({ self }) => self)!.record.incarnation
    if (own < seat.incarnation) throw new Harm(`an incarnation fell from ${seat.incarnation} to ${own}`)
    if (own > seat.incarnation + 2 * seat.heard + 1)
      throw new Harm(`${seat.heard} messages raised an incarnation to ${own}`)
    Object.assign(seat, { incarnation: own, heard: 0 })
    this.seen.incarnation = Math.max(this.seen.incarnation, own)
  }

  #deliver(): void {
    for (let i = 0; i < this.#queue.length; i++) {
      const { from, to, frame } = this.#queue[i]!
      const verdict = decodeMessage(frame)
      if (!verdict.ok) throw new Harm(`a core said what no core can read: ${verdict.reason}`)
      this.#input(to, (core) => core.receive(this.nowMs, from, verdict.message))
    }
    this.#queue.length = 0
  }

  /** Keeps frames as a uniform sample of all that was said lately. */
  #keep(frame: Uint8Array): void {
    if (this.corpus.length < CORPUS_MAX) this.corpus.push(frame)
    else if (this.#random() < 0.1) this.corpus[below(this.#random, CORPUS_MAX)] = frame
  }
}

function shown(message: Message): string {
  return JSON.stringify(message, (_key, value: unknown) =>
    value instanceof Uint8Array ? Buffer.from(value).toString('base64') : value,
  ).slice(0, 2_000)
}
