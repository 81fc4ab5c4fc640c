/**
 * Whether this node is cut off from the clients of a floating IP. A provider's network answers ARP itself, so the witnesses
 * of links.ts prove nothing. Any other signal can fail harmlessly, so two that have worked must stop together:
 *
 *   arrival probes ───────────────────── and the provider's API
 *   the peers' public addresses ──────── and arrival probes or the API, while nothing arrives
 *   a steady stream of client packets ── and the API, which hangs
 */
import type { Member } from '../../../gossip/types.ts'
import { doubledMs } from '../../../system/backoff.ts'
import type { Prober } from './prober.ts'

const PROBES_LOST_MS = 2_500
/** Clients that still arrive this long after the last probe show that the network no longer returns probes. */
const HAIRPIN_LOST_MS = 5_000
/** Client packets are steady if they have arrived for `forMs` without a pause of `pauseMs`. */
const STEADY = { forMs: 4_000, pauseMs: 3_000 }
/** Longer than the interval between arrival probes. */
const QUIET_MS = 1_500
/** An address was in use if a client packet arrived at most this long before the last probe. */
const IN_USE_MS = 300_000
/** Minimum interval between the reads that test the network, because clients may pause often. */
const CHECK_MS = 15_000
/** A successor's probes can arrive this much sooner than its claim, also at a node that cannot send. */
const CLAIM_MS = 500
/** Intervals between the pings of peers: while no packets arrive, and otherwise. */
const PING_MS = { quiet: 1_000, otherwise: 60_000 }
const PINGED_MAX = 3
const MISSES_MIN = 3

export interface PathInput {
  /** Time since the last update, without stalls of this process. */
  elapsedMs: number
  /** Whether this node sends the arrival probes. */
  isEntry: boolean
  isHere: boolean
  hasArrived: boolean
  hasProbeArrived: boolean
  /** Identifies the port to which arrival probes go. A firewall may treat another port differently. */
  probedPort: string
  /** `expectsPackets` in the record of the current or last owner, if that is a peer. */
  peerExpects: boolean | undefined
  api: 'answers' | 'fails' | 'hangs'
  arePeersLost: boolean
}

export class FloatingUplink {
  /** Times since the last probe and the last client packet, or since this node's claim. */
  #noProbeMs = 0
  #noClientMs = 0
  #steadyMs = 0
  #hasHadClient = false
  #probedPort: string | undefined
  /** Whether steady clients have stopped. */
  #hasFallenSilent = false
  #faultMs = -Infinity
  #wasSuspect = false
  /** Whether packets have arrived at the previous owner, and none has arrived here yet. */
  #isAwaited: boolean
  /** Whether the network returns this node's arrival probes. */
  hasHairpin = false
  isCutOff = false
  /** When a read should test the network. */
  checkDueMs = -Infinity

  constructor(expectsPackets: boolean) {
    this.#isAwaited = expectsPackets
  }

  /** Whether silence would be a fault. Otherwise the address is unverified. */
  get expectsPackets(): boolean {
    return this.#isAwaited || this.hasHairpin || this.#steadyMs >= STEADY.forMs
  }

  /** Whether the silence has a cause other than a firewall that drops the probes of an idle site. */
  get missesClients(): boolean {
    return this.#isAwaited || (this.#hasHadClient && this.#noClientMs - this.#noProbeMs < IN_USE_MS)
  }

  get areProbesLost(): boolean {
    return this.hasHairpin && this.#noProbeMs >= PROBES_LOST_MS
  }

  get isQuiet(): boolean {
    return Math.min(this.#noProbeMs, this.#noClientMs) >= QUIET_MS
  }

  update(input: PathInput, nowMs: number): void {
    const { isEntry, peerExpects, probedPort, api, arePeersLost } = input
    if (probedPort !== (this.#probedPort ?? probedPort)) this.#isAwaited = this.hasHairpin = false
    this.#probedPort = probedPort
    if (isEntry) {
      this.#observe(input)
      this.#judge(input, nowMs)
      return
    }
    this.#isAwaited = peerExpects ?? this.expectsPackets
    this.#noProbeMs = this.#noClientMs = this.#steadyMs = 0
    this.hasHairpin = this.#hasHadClient = this.#hasFallenSilent = false
    this.isCutOff &&= api !== 'answers' || arePeersLost
  }

  #observe({ elapsedMs, hasArrived, hasProbeArrived, api }: PathInput): void {
    this.#noProbeMs = hasProbeArrived ? 0 : this.#noProbeMs + elapsedMs
    this.#noClientMs += elapsedMs
    this.hasHairpin ||= hasProbeArrived
    this.#isAwaited &&= !hasArrived
    if (hasArrived && !hasProbeArrived) {
      if (this.#noClientMs < STEADY.pauseMs) this.#steadyMs += this.#noClientMs
      if (this.#noProbeMs >= HAIRPIN_LOST_MS && api === 'answers') this.hasHairpin = false
      this.#noClientMs = 0
      this.#hasHadClient = true
      this.#hasFallenSilent = false
    } else if (this.#noClientMs >= STEADY.pauseMs) {
      const isOver = !this.isCutOff && this.#noClientMs > CHECK_MS + 3 * STEADY.pauseMs
      this.#hasFallenSilent = this.#steadyMs >= STEADY.forMs || (this.#hasFallenSilent && !isOver)
      this.#steadyMs = 0
    }
  }

  #judge({ isHere, api, arePeersLost }: PathInput, nowMs: number): void {
    const isMissing = isHere && (this.areProbesLost || (this.#isAwaited && this.isQuiet))
    const isAlone = arePeersLost && this.isQuiet
    const isSuspect = isAlone || this.#hasFallenSilent
    if (isSuspect && !this.#wasSuspect && nowMs >= this.checkDueMs)
      this.checkDueMs = Math.max(nowMs, this.checkDueMs + CHECK_MS)
    this.#wasSuspect = isSuspect
    const hasFault =
      api === 'answers'
        ? isAlone && this.areProbesLost
        : isMissing || isAlone || (this.#hasFallenSilent && (api === 'hangs' || this.isCutOff))
    if (hasFault) this.#faultMs = nowMs
    this.isCutOff = nowMs - this.#faultMs < CLAIM_MS
  }
}

/** The witnesses in a provider's network: the addresses of live peers outside the gossip network. */
export class PublicPeers {
  readonly #prober: Pick<Prober, 'host'>
  #series: { hasAnswered: boolean; misses: number; sentMs: number; isRunning: boolean } | undefined

  constructor(prober: Pick<Prober, 'host'>) {
    this.#prober = prober
  }

  /** Whether they have answered, and no longer do. */
  get areLost(): boolean {
    return this.#series?.hasAnswered === true && this.#series.misses >= MISSES_MIN
  }

  /** Pings them if that is due for any of the uplinks. Peers that do not answer are pinged ever less often. */
  async ask(uplinks: readonly FloatingUplink[], members: readonly Member[], nowMs: number): Promise<void> {
    if (uplinks.length === 0) return void (this.#series = undefined)
    const series = (this.#series ??= { hasAnswered: false, misses: 0, sentMs: -Infinity, isRunning: false })
    const isUrgent = !series.hasAnswered || this.areLost || uplinks.some(({ isQuiet }) => isQuiet)
    const backoffMs = doubledMs([PING_MS.quiet, PING_MS.otherwise], Math.max(0, series.misses - MISSES_MIN))
    const pauseMs = uplinks.some(({ isCutOff }) => isCutOff) ? PING_MS.quiet : isUrgent ? backoffMs : PING_MS.otherwise
    if (series.isRunning || nowMs - series.sentMs < pauseMs) return
    const hosts = members
      .filter(({ self, status }) => !self && status === 'alive')
      .flatMap(({ record: { attachments, gossipAddress, gossipPort: port } }) =>
        attachments.flatMap(({ address }) => (address === gossipAddress ? [] : { address, port })),
      )
    Object.assign(series, { sentMs: nowMs, isRunning: true })
    const results = await Promise.all(hosts.slice(0, PINGED_MAX).map((host) => this.#prober.host(undefined, host)))
    const isAnswered = results.some(({ routed }) => routed === 'answers' || routed === 'refuses')
    series.isRunning = false
    series.hasAnswered = hosts.length > 0 && (isAnswered || series.hasAnswered)
    series.misses = isAnswered || hosts.length === 0 ? 0 : series.misses + 1
  }
}
