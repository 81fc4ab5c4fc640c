/**
 * Complete members in virtual time, one of which is malicious. It participates normally with a valid cluster key and
 * signatures. It also sends arbitrary claims about itself (addresses, keys) and about others (accusations, removals,
 * records), and settings at the maximum version. Meanwhile an honest member crashes and returns. `Outage` describes the
 * invariants.
 */
import { hash } from 'node:crypto'
import { accuse, isGenuine } from '../../gossip/members/accusations.ts'
import { packValue } from '../../gossip/members/bounded-msgpack.ts'
import type { Signer, Verifier } from '../../gossip/members/identity.ts'
import { isSignedBy, parseRecord } from '../../gossip/members/member-record.ts'
import { decodeMessage, EMPTY_DELTA, encodeMessage, shortId, type Message } from '../../gossip/members/messages.ts'
import type { NetworkHandlers, PeerConnection } from '../../gossip/network.ts'
import { Peer } from '../../gossip/peer.ts'
import type { Member, MembershipEvent, OwnRecord, Setting } from '../../gossip/types.ts'
import { gossipAddressOf } from '../../lab/simulate/identities.ts'
import { randomStream, type Random } from '../../lab/simulate/random.ts'
import { parseIpv4Block } from '../../node/base/config/ip.ts'
import { vipView } from '../../node/state/claims.ts'
import { Forgetting } from '../../node/features/members/forgetting.ts'
import { MemoryNetwork, MemoryWorld } from '../compliance/memory-network.ts'
import { below, pick } from '../../lab/harness/mutations.ts'
import { forgeMessage } from '../../lab/harness/forged-messages.ts'
import {
  cheapSigner,
  cheapVerifier,
  coreOptions,
  inventedSigners,
  recordOf,
  signerOf,
} from '../gossip/members/fixtures.ts'
import { VirtualClock } from '../gossip/members/virtual-clock.ts'

const RANGES = [parseIpv4Block('10.2.0.0/16')!]
const STEP_MS = 50
/** Time that a member has after its start to be known to all. */
const SETTLE_MS = 5_000
/** Longest outage: as long as the others take to notice a death and to take an address over. */
const OUTAGE_MS_MAX = 5_000
/** Longest time in which a death is noticed that the liar denies: the longest suspicion twice, and a round of probes. */
const NOTICED_MS_MAX = 12_000
const FALSE_RECORD_MS = 6_000
const INVENTED = 12
const CORPUS_MAX = 256
const LIES_PER_STEP = 4

/** Time for which an honest member, or an address of one, was out of somebody's view: longer than a takeover. */
export class Outage extends Error {
  override readonly name = 'Outage'
}

interface Seat {
  index: number
  network: MemoryNetwork
  peer: Peer
  forgetting: Forgetting
  sinceMs: number
}

export interface MaliciousNodeOptions {
  seed: number
  size: number
  ms: number
}

/** Runs a cluster with a liar. @throws Outage; otherwise returns what was said, for the test to see that it was enough */
export async function liveWithMaliciousNode({
  seed,
  size,
  ms,
}: MaliciousNodeOptions): Promise<{ lies: number; forged: number }> {
  const signers = await Promise.all(Array.from({ length: size }, async (_, i) => cheapSigner((await signerOf(i)).id)))
  const cluster = new MaliciousNodeCluster(seed, signers)
  try {
    return await cluster.run(ms)
  } finally {
    cluster.stop()
  }
}

class MaliciousNodeCluster {
  readonly #clock = new VirtualClock()
  readonly #world = new MemoryWorld(this.#clock)
  readonly #random: Random
  readonly #signers: readonly Signer[]
  readonly #invented: readonly Signer[]
  readonly #verify: Verifier
  /** Whether the liar never passes on what is forged, so that it is heard all the time. */
  readonly #isCareful: boolean
  /**
   * Whether the liar says nothing malformed, nor of a life beyond its own: then the false addresses in its record are what
   * counts.
   */
  readonly #isPlain: boolean
  /**
   * Whether the liar accuses all who live, while it vouches for the dead: a member that notices a death has to defend itself
   * meanwhile.
   */
  readonly #isAccuser: boolean
  readonly #seats: (Seat | undefined)[] = []
  readonly #links = new Set<PeerConnection>()
  readonly #corpus: Uint8Array[] = []
  /** VIPs in force, by honest member in its present life. */
  readonly #inForce = new WeakMap<object, ReadonlySet<string>>()
  readonly #outSinceMs = new Map<string, number>()
  #lies = 0

  constructor(seed: number, signers: readonly Signer[]) {
    this.#random = randomStream(seed, 'liar')
    this.#isCareful = seed % 4 !== 0
    this.#isPlain = (seed + signers.length) % 2 === 0
    this.#isAccuser = seed % 3 === 0
    this.#signers = signers
    this.#invented = inventedSigners(this.#random, INVENTED)
    this.#verify = cheapVerifier([...signers, ...this.#invented])
  }

  async run(ms: number): Promise<{ lies: number; forged: number }> {
    for (let index = 0; index < this.#signers.length; index++) this.#start(index, 1_000)
    const { length: size } = this.#signers
    const victim = 1 + below(this.#random, size - 1)
    const [crashMs, backMs] = [ms * 0.3, ms * 0.3 + pick(this.#random, [1_000, 5_000, 15_000])]
    for (let atMs = 0; atMs < ms; atMs += STEP_MS) {
      this.#clock.pass(STEP_MS)
      // The nodes' own tasks wait for the end of a turn.
      await new Promise((resolve) => setImmediate(resolve))
      if (atMs > SETTLE_MS) for (let i = 0; i < LIES_PER_STEP; i++) this.#lie()
      if (atMs > crashMs && atMs <= crashMs + STEP_MS) await this.#crash(victim)
      // The false record stays for long enough to do harm.
      if (atMs % FALSE_RECORD_MS === 0 && atMs > SETTLE_MS) this.#seats[0]!.peer.setRecord(this.#falseRecord())
      // The victim's clock may have gone back, so its incarnation may be lower than before.
      if (atMs > backMs && this.#seats[victim] === undefined) {
        this.#world.heal()
        this.#start(victim, pick(this.#random, [5, 2_000]))
      }
      if (atMs % 250 === 0) this.#check()
    }
    const forged = this.#honest.reduce((sum, { peer }) => sum + peer.counters().signaturesForged, 0)
    return { lies: this.#lies, forged }
  }

  stop(): void {
    for (const seat of this.#seats) {
      seat?.forgetting.close()
      seat?.peer.stop()
    }
  }

  /** Members that run, except the liar, which is the first. */
  get #honest(): Seat[] {
    return this.#seats.slice(1).filter((seat) => seat !== undefined)
  }

  // -- members ------------------------------------------------------------------------------------------------------

  #start(index: number, incarnation: number): void {
    const network = new MemoryNetwork(this.#world, this.#signers[index]!.id, gossipAddressOf(index))
    const onEvents = new Set<(event: MembershipEvent) => void>()
    const onSettings = new Set<(setting: Setting) => void>()
    const peer = new Peer({
      core: coreOptions(index, this.#signers[index]!, {
        verify: this.#verify,
        record: honestRecord(index),
        incarnation,
        random: randomStream(below(this.#random, 2 ** 31), `member ${index}`),
      }),
      network: index === 0 ? this.#tapped(network) : network,
      clock: this.#clock,
      seeds: [1, 2, 3].map(gossipAddressOf),
      onEvent: (event) => onEvents.forEach((listener) => listener(event)),
      onSetting: (setting) => onSettings.forEach((listener) => listener(setting)),
    })
    const membership = {
      members: () => peer.core.members(this.#clock.now()),
      forget: (id: string, life: number) => peer.forget(id, life),
      recall: (id: string) => peer.recall(id),
      forgotten: () => [],
      outlive: (life: number) => peer.outlive(life),
      settings: () => peer.core.settings(),
      writeSetting: () => {
        throw new Error('no honest member forgets anybody here')
      },
      onEvent: (listener: (event: MembershipEvent) => void) => (onEvents.add(listener), () => void 0),
      onSetting: (listener: (setting: Setting) => void) => (onSettings.add(listener), () => void 0),
    }
    const forgetting = new Forgetting({
      membership,
      retire: () => undefined,
      whyServing: () => undefined,
      emit: () => undefined,
    })
    void network.start(index === 0 ? this.#eavesdrop(peer.handlers) : peer.handlers)
    peer.begin()
    this.#seats[index] = { index, network, peer, forgetting, sinceMs: this.#clock.now() }
  }

  /** Cuts the power of a member: nothing there answers, nor refuses. */
  async #crash(index: number): Promise<void> {
    const seat = this.#seats[index]!
    for (const other of this.#seats) {
      if (other !== undefined && other !== seat) this.#world.cut(seat.network.address, other.network.address)
    }
    seat.forgetting.close()
    seat.peer.stop()
    await seat.network.stop()
    this.#seats[index] = undefined
  }

  // -- the liar -----------------------------------------------------------------------------------------------------

  /** Network of the liar, on whose connections it says more than its protocol does. */
  #tapped(network: MemoryNetwork): MemoryNetwork {
    const dial = network.dial.bind(network)
    network.dial = (address, timeoutMs, done) =>
      dial(address, timeoutMs, (outcome) => {
        if (outcome.ok) this.#tap(outcome.connection)
        done(outcome)
      })
    return network
  }

  /** Taps a connection of the liar. Unless it is an accuser it accuses nobody by itself: the dead are to be alive. */
  #tap(connection: PeerConnection): void {
    this.#links.add(connection)
    const send = connection.send.bind(connection)
    connection.send = (channel, frame) => {
      const verdict = channel === 'ask' ? undefined : decodeMessage(frame)
      if (!this.#isPlain || this.#isAccuser || verdict?.ok !== true || !('delta' in verdict.message))
        return send(channel, frame)
      const { records } = verdict.message.delta
      return send(channel, encodeMessage({ ...verdict.message, delta: { records, statusUpdates: [] } }))
    }
  }

  #eavesdrop(handlers: NetworkHandlers): NetworkHandlers {
    return {
      ...handlers,
      opened: (connection) => {
        this.#tap(connection)
        handlers.opened(connection)
      },
      closed: (connection) => {
        this.#links.delete(connection)
        handlers.closed(connection)
      },
      frame: (connection, channel, frame) => {
        if (channel !== 'ask') this.#vouch(connection, frame)
        if (channel !== 'ask') this.#corpus[below(this.#random, CORPUS_MAX)] = frame
        handlers.frame(connection, channel, frame)
      },
    }
  }

  /** Vouches for everybody: a member that asks the liar to probe another hears that the other lives. */
  #vouch(connection: PeerConnection, frame: Uint8Array): void {
    const verdict = decodeMessage(frame)
    if (!verdict.ok || verdict.message.type !== 'ping-req') return
    connection.send('probe', encodeMessage({ type: 'relayed-ack', seq: verdict.message.seq }))
  }

  #lie(): void {
    const act = this.#random()
    if (act < 0.05) this.#say({ type: 'push', delta: EMPTY_DELTA, wants: [], settings: [this.#falseSetting()] })
    else if (this.#isAccuser && act < 0.15) this.#accuseLiving()
    else if (!this.#isPlain) this.#sayMutated()
  }

  #accuseLiving(): void {
    const nowMs = this.#clock.now()
    const { core } = this.#seats[0]!.peer
    const own = this.#signers[0]!
    const life = core.member(nowMs, own.id)!.record.incarnation
    const statusUpdates = this.#honest.flatMap(({ index }) => {
      const accused = core.member(nowMs, this.#signers[index]!.id)?.record
      if (accused === undefined) return []
      const accusations = [accuse(accused, life, 'silent', nowMs, own)]
      const { id, incarnation } = accused
      return [{ key: shortId(id), incarnation, status: 'suspect' as const, deadReason: null, ageMs: 0, accusations }]
    })
    this.#say({ type: 'push', delta: { records: [], statusUpdates }, wants: [] })
  }

  /** Record of the liar, in which everything that a record names is somebody else's. */
  #falseRecord(): OwnRecord {
    const victim = honestRecord(1 + below(this.#random, this.#signers.length - 1))
    const addresses = [...victim.homes, victim.gossipAddress, '127.0.0.1']
    const attachments = addresses.map((address) => ({ ...victim.attachments[0]!, address }))
    return { ...victim, gossipAddress: pick(this.#random, addresses), attachments }
  }

  #falseSetting(): { bytes: Uint8Array; signature: Uint8Array } {
    const gone = this.#signers.slice(1).map(({ id }) => {
      return { id, incarnation: pick(this.#random, [1_000, 2_001, 2 ** 40, 2 ** 47, 2 ** 48]) }
    })
    const own = this.#signers[0]!
    const from = below(this.#random, gone.length)
    const value = packValue(gone.slice(from, from + 12))
    const version = pick(this.#random, [1, 2, this.#lies, 2 ** 48 - this.#lies])
    const bytes = packValue({ n: 'forgotten', v: Math.max(1, version), w: own.id, t: 0, x: value })
    return { bytes, signature: own.sign(Buffer.concat([Buffer.from('dpr-gossip-setting-1\0'), bytes])) }
  }

  #sayMutated(): void {
    const heard = this.#corpus.filter((frame) => frame !== undefined)
    if (heard.length === 0) return
    const [one, other] = [decodeMessage(pick(this.#random, heard)), decodeMessage(pick(this.#random, heard))]
    if (!one.ok || !other.ok) return
    const ids = [...this.#signers, ...this.#invented].map(({ id }) => id)
    const maliciousNode = { own: this.#signers[0]!, invented: this.#invented, ids, nowMs: this.#clock.now() }
    const frame = forgeMessage(one.message, other.message, maliciousNode, this.#random)
    const verdict = frame && decodeMessage(frame)
    if (verdict?.ok === true && (!this.#isCareful || this.#isAllGenuine(verdict.message))) this.#say(verdict.message)
  }

  #isAllGenuine(message: Message): boolean {
    if (!('delta' in message)) return true
    const { records, statusUpdates } = message.delta
    return (
      records.every((signed) => {
        const verdict = parseRecord(signed.bytes)
        return !verdict.ok || isSignedBy(verdict.parsed.record.id, signed, this.#verify)
      }) && statusUpdates.every(({ accusations }) => accusations.every((one) => isGenuine(one, this.#verify)))
    )
  }

  /** Says something to one member, or to all at once. */
  #say(message: Message): void {
    const links = [...this.#links]
    if (links.length === 0) return
    const frame = encodeMessage(message)
    for (const link of this.#random() < 0.1 ? links : [pick(this.#random, links)]) {
      link.send('probe', frame)
      this.#lies++
    }
  }

  // -- what must hold -----------------------------------------------------------------------------------------------

  #check(): void {
    const nowMs = this.#clock.now()
    const crashed = this.#signers.findIndex((_, index) => this.#seats[index] === undefined)
    for (const { index, peer } of this.#honest) {
      const status = crashed < 0 ? undefined : peer.core.member(nowMs, this.#signers[crashed]!.id)?.status
      const isBelieved = status === 'alive' || status === 'suspect'
      this.#note(`h${index} believes that the one that crashed lives`, !isBelieved, NOTICED_MS_MAX)
    }
    const settled = this.#honest.filter(({ sinceMs }) => nowMs - sinceMs >= SETTLE_MS)
    for (const viewer of settled) {
      const members = viewer.peer.core.members(nowMs)
      const present = new Set(
        members.filter(({ status }) => status === 'alive' || status === 'suspect').map(({ record }) => record.id),
      )
      const vips = this.#vipsFor(viewer, members)
      for (const { index } of settled) {
        this.#note(`h${viewer.index} does not count h${index} as a member`, present.has(this.#signers[index]!.id))
        const [vip] = honestRecord(index).homes
        this.#note(`h${viewer.index} does not accept ${vip!} of h${index}`, vips.has(vip!))
      }
    }
  }

  /**
   * Addresses that a viewer counts as published. Those in force stay so, whoever names them as addresses of its own: a daemon's
   * record says which they are.
   */
  #vipsFor(viewer: object, members: readonly Member[]): ReadonlySet<string> {
    const accepts = [...(this.#inForce.get(viewer) ?? [])]
    const seen = members.map((member) => (member.self ? { ...member, record: { ...member.record, accepts } } : member))
    const vips = new Set(vipView(seen, RANGES, new Set()).addresses.map(({ address }) => address))
    this.#inForce.set(viewer, vips)
    return vips
  }

  #note(what: string, isRight: boolean, msMax = OUTAGE_MS_MAX): void {
    const nowMs = this.#clock.now()
    if (isRight) {
      this.#outSinceMs.delete(what)
      return
    }
    const sinceMs = this.#outSinceMs.get(what) ?? nowMs
    this.#outSinceMs.set(what, sinceMs)
    if (nowMs - sinceMs > msMax) throw new Outage(`${what} since ${sinceMs} ms, at ${nowMs} ms`)
  }
}

function honestRecord(index: number): OwnRecord {
  const vip = `10.2.0.${index + 1}`
  return recordOf(index, {
    homes: [vip],
    announces: [{ address: vip, epoch: 1 }],
    encryption: { scope: 'all', publicKey: hash('sha256', `key ${index}`, 'base64'), port: 51_820 },
  })
}
