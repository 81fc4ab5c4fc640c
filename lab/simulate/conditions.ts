/**
 * Current conditions of the simulated network: reachability, packet loss and latency. Hosts are identified by number.
 */
import { exponential, type Random } from './random.ts'

export interface Weather {
  /** Least latency one way, ms. */
  latencyMs: number
  /** Mean of what queues add to the latency, ms (exponential: bursts in front of us). */
  jitterMs: number
  /** Share of packets that are lost, 0 to 1. */
  loss: number
  /** Share of packets that arrive twice; datagrams only. */
  duplicates: number
  /** Share of packets that are overtaken, and by at most how much, ms; datagrams only. */
  reordered: number
  reorderMs: number
}

/** Hosts in several places: what the way between two of them adds, both ways alike. */
export interface Sites {
  /** Place of each host; any number. */
  siteOf: (host: number) => number
  /**
   * Latency that the way between two places adds, one way, ms: the least, and the mean of what queues add to it
   * (exponential).
   */
  latencyMs: number
  jitterMs: number
}

export class Conditions {
  readonly weather: Weather
  readonly random: Random
  readonly #hosts: number
  /** Ways that are cut, by from · hosts + to. */
  readonly #cuts = new Set<number>()
  readonly #pairLoss = new Map<number, number>()
  /** Side of each host in a partition. */
  readonly #side: Int32Array
  readonly #off: Uint8Array
  readonly #sites: Sites | undefined

  /** @param sites undefined: all hosts are in one place */
  constructor(hosts: number, weather: Weather, random: Random, sites?: Sites) {
    this.#hosts = hosts
    this.#sites = sites
    this.weather = weather
    this.random = random
    this.#side = new Int32Array(hosts)
    this.#off = new Uint8Array(hosts)
  }

  /** Cuts the way from `from` to `to`, where nothing passes then; the other way is as before. */
  cut(from: number, to: number): void {
    this.#cuts.add(from * this.#hosts + to)
  }

  /** Puts a host on a side of a partition. Hosts on different sides do not reach each other. All are on side 0 to begin with. */
  setSide(host: number, side: number): void {
    this.#side[host] = side
  }

  /** Ends cuts, partitions and the loss of single pairs. */
  heal(): void {
    this.#cuts.clear()
    this.#pairLoss.clear()
    this.#side.fill(0)
  }

  /** Sets the loss from `from` to `to` alone, instead of everybody's. */
  setPairLoss(from: number, to: number, loss: number): void {
    this.#pairLoss.set(from * this.#hosts + to, loss)
  }

  setPower(host: number, on: boolean): void {
    this.#off[host] = on ? 0 : 1
  }

  isOff(host: number): boolean {
    return this.#off[host] === 1
  }

  /** Whether nothing that `from` sends now arrives at `to`. */
  isBlocked(from: number, to: number): boolean {
    if (this.#off[from] === 1 || this.#off[to] === 1 || this.#side[from] !== this.#side[to]) return true
    return this.#cuts.size > 0 && this.#cuts.has(from * this.#hosts + to)
  }

  /** Draws whether one packet is lost on its way. */
  isLost(from: number, to: number): boolean {
    const own = this.#pairLoss.size === 0 ? undefined : this.#pairLoss.get(from * this.#hosts + to)
    const loss = own ?? this.weather.loss
    return loss > 0 && this.random() < loss
  }

  /** Draws how long one packet takes, ms. */
  delayMs(from: number, to: number): number {
    const sites = this.#farSites(from, to)
    const farMs = sites === undefined ? 0 : sites.latencyMs + exponential(this.random, sites.jitterMs)
    return this.weather.latencyMs + exponential(this.random, this.weather.jitterMs) + farMs
  }

  /** Time that a round trip between places adds to the least time after which TCP retransmits, ms (RFC 6298: RTO = SRTT + …). */
  farRoundTripMs(from: number, to: number): number {
    const sites = this.#farSites(from, to)
    return sites === undefined ? 0 : 2 * (sites.latencyMs + sites.jitterMs)
  }

  /** Latencies between the places of two hosts; undefined: both are in one place. */
  #farSites(from: number, to: number): Sites | undefined {
    const sites = this.#sites
    return sites === undefined || sites.siteOf(from) === sites.siteOf(to) ? undefined : sites
  }
}
