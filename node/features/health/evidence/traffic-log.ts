/** Records when real clients were last served through this node, by address and service. Pure. */
import type { TrafficReport } from './messages.ts'

/** Traffic is steady if connections arrived in this many of the last seconds. An equally long silence is then no chance. */
const STEADY = { seconds: 6, withinMs: 10_000 }

interface AddressTraffic {
  seenMs: number
  servedMs: number
  /** One time for each of the latest seconds with a completed handshake. */
  readonly handshakesMs: number[]
  readonly byService: Map<string, number>
}

export class TrafficLog {
  readonly #addresses = new Map<string, AddressTraffic>()
  readonly #services = new Map<string, number>()
  #seenAnywhereMs = -Infinity

  /** Records that a client's packet has arrived, whatever became of it. @param address undefined if it may be any */
  seen(address: string | undefined, nowMs: number): void {
    if (address === undefined) this.#seenAnywhereMs = nowMs
    else this.#at(address).seenMs = nowMs
  }

  /** @param address undefined if it is not known */
  served(service: { name: string; protocol: 'tcp' | 'udp' }, address: string | undefined, nowMs: number): void {
    this.#services.set(service.name, nowMs)
    if (address === undefined) return
    const traffic = this.#at(address)
    traffic.seenMs = traffic.servedMs = nowMs
    traffic.byService.set(service.name, nowMs)
    const { handshakesMs } = traffic
    const isNewSecond = Math.floor(nowMs / 1_000) > (handshakesMs.at(-1) ?? -Infinity) / 1_000
    if (service.protocol === 'tcp' && isNewSecond && handshakesMs.push(nowMs) > STEADY.seconds) handshakesMs.shift()
  }

  seenMs(address: string): number {
    return Math.max(this.#seenAnywhereMs, this.#addresses.get(address)?.seenMs ?? -Infinity)
  }

  addressServedMs(address: string): number {
    return this.#addresses.get(address)?.servedMs ?? -Infinity
  }

  /** Returns the time of the latest TCP handshake, which may be up to a second too early. */
  handshakeMs(address: string): number {
    return this.#addresses.get(address)?.handshakesMs.at(-1) ?? -Infinity
  }

  serviceServedMs(service: string): number {
    return this.#services.get(service) ?? -Infinity
  }

  report(address: string, services: readonly string[], nowMs: number): TrafficReport {
    const { servedMs, byService, handshakesMs = [] } = this.#addresses.get(address) ?? {}
    const ago = (ms = -Infinity): number | null => (ms === -Infinity ? null : Math.round(nowMs - ms))
    return {
      servedAgoMs: ago(servedMs),
      byService: services.map((service) => ago(byService?.get(service))),
      isSteady: handshakesMs.length === STEADY.seconds && nowMs - handshakesMs[0]! <= STEADY.withinMs,
    }
  }

  /** Forgets the addresses and services that no longer exist. */
  keepOnly(isAddress: (address: string) => boolean, isService: (name: string) => boolean): void {
    for (const address of this.#addresses.keys()) if (!isAddress(address)) this.#addresses.delete(address)
    for (const byService of [this.#services, ...this.#addresses.values().map((one) => one.byService)])
      for (const name of byService.keys()) if (!isService(name)) byService.delete(name)
  }

  #at(address: string): AddressTraffic {
    return this.#addresses.getOrInsertComputed(address, () => ({
      seenMs: -Infinity,
      servedMs: -Infinity,
      handshakesMs: [],
      byService: new Map(),
    }))
  }
}
