/**
 * A model of the eBPF half of the request meter (requests.h), which writes the memory that the real `RequestMeter` and
 * `LivePlacement` read. It knows only plain protocols: client data is a request, and server data is its response.
 */
import { TCP_FIN, TCP_RST } from '../../../datapath/packet/ip-view.ts'
import { meterTime } from '../../../datapath/requests/clock.ts'
import * as layout from '../../../datapath/requests/layout.generated.ts'
import { meterHash } from '../../../datapath/requests/live-placement.ts'
import type { Headers } from './headers.ts'

const { METER, METER_BUCKET, METERED, SERVICE_TIMES, TERMS, PHASE_IDLE, PHASE_OPENING, PHASE_WAITING } = layout

export class MeterFeed {
  readonly words = new Int32Array(METER.bytes / 4)
  readonly #view = new DataView(this.words.buffer)
  readonly #now: () => number
  /** The selected flow: its hash, the index of its tag, and the offset of its entry. */
  #hash = 0
  #tag = 0
  #at = 0

  constructor(now: () => number) {
    this.#now = now
  }

  /** Meters a packet that is delivered to the local stack. */
  request(packet: Headers, slot: number): void {
    const found = this.#select(packet.source, packet.ports, slot)
    if (found === undefined) return
    if (isEnding(packet)) {
      if (found !== 'free') this.#free()
      return
    }
    if (!packet.isSyn && !hasData(packet)) return
    if (packet.isSyn || found !== 'local') {
      if (found !== 'free') this.#free()
      this.#add(slot)
    }
    const now = meterTime(this.#now())
    this.words[METER.now / 4] = now
    this.#set(METERED.since, now)
    this.#setPhase(packet.isSyn ? PHASE_OPENING : PHASE_WAITING)
    if (!packet.isSyn) return
    this.#set(METERED.opened, now | 1)
    this.words[this.#terms(TERMS.open)]!++
    this.words[this.#service(SERVICE_TIMES.opened)]!++
  }

  /** Meters a packet of the local stack. */
  response(packet: Headers, slot: number): void {
    if (this.#select(packet.destination, packet.replyPorts, slot) !== 'local') return
    const phase = this.#view.getUint8(this.#at + METERED.phase)
    if ((hasData(packet) && phase >= PHASE_WAITING) || (isEnding(packet) && isCounted(phase))) {
      this.#setPhase(PHASE_IDLE)
      this.words[this.#service(SERVICE_TIMES.responses)]!++
      if (phase >= PHASE_WAITING) this.#countTime()
    }
    if (isEnding(packet)) this.#free()
  }

  /** Meters a client's packet on the entry node, where only the ACK number reveals the first response. */
  redirected(packet: Headers, slot: number): void {
    if (packet.mayOpenFlow || this.#select(packet.source, packet.ports, slot) !== 'redirected') return
    const firstAck = this.#get(METERED.responseBytes)
    if (isEnding(packet)) this.#free()
    else if (firstAck === 0) this.#set(METERED.responseBytes, packet.acknowledgement)
    else if (((packet.acknowledgement - firstAck) | 0) > 0) this.#setPhase(PHASE_IDLE)
  }

  /** Selects a flow's entry, or a free one. @returns undefined if the service is not metered or the bucket is full */
  #select(client: number, ports: number, slot: number): 'local' | 'redirected' | 'free' | undefined {
    const { words } = this
    if (words[METER.isOn / 4] === 0 || this.#numberOf(slot) === 0) return undefined
    this.#hash = meterHash(words, client, ports, slot)
    const bucket = METER.buckets + (this.#hash >>> (32 - layout.METER_BUCKET_BITS)) * METER_BUCKET.bytes
    let found: 'free' | undefined
    for (let way = 0; way < layout.METER_WAYS; way++) {
      const tag = words[bucket / 4 + way]
      if (tag !== 0 && tag !== this.#hash) continue
      this.#tag = bucket / 4 + way
      this.#at = bucket + METER_BUCKET.flows + way * METERED.bytes
      if (tag !== 0) return this.#isRedirected() ? 'redirected' : 'local'
      found = 'free'
    }
    return found
  }

  #add(slot: number): void {
    const view = this.#view
    const terms = view.getUint8(METER.slotSets + slot) * layout.METER_MEMBERS + this.words[METER.self / 4]!
    this.words.fill(0, this.#at / 4, (this.#at + METERED.bytes) / 4)
    view.setUint16(this.#at + METERED.terms, terms, true)
    view.setUint16(this.#at + METERED.service, this.#numberOf(slot), true)
    this.words[this.#tag] = this.#hash
  }

  #free(): void {
    const opened = this.#get(METERED.opened)
    this.#setPhase(PHASE_IDLE)
    this.words[this.#tag] = 0
    if (opened === 0) return
    this.words[this.#terms(TERMS.open)]!--
    if (this.#isRedirected()) return
    this.words[this.#service(SERVICE_TIMES.closed)]!++
    if (opened !== layout.OPENED_LONG_LIVED) this.words[this.#service(SERVICE_TIMES.brief)]!++
  }

  #setPhase(phase: number): void {
    const before = this.#view.getUint8(this.#at + METERED.phase)
    this.#view.setUint8(this.#at + METERED.phase, phase)
    this.words[this.#terms(TERMS.live)]! += Number(isCounted(phase)) - Number(isCounted(before))
  }

  #countTime(): void {
    const since = this.#get(METERED.since)
    const answered = this.#service(SERVICE_TIMES.answered)
    if (((since - this.words[answered]!) | 0) > 0) this.words[answered] = since
    const time = (meterTime(this.#now()) - since) >>> 0
    const shift = Math.max(0, Math.clz32(layout.TIME_STEPS) - Math.clz32(time))
    const bin = shift * layout.TIME_STEPS + (time >>> shift)
    if (bin < layout.TIME_BINS) this.words[this.#service(SERVICE_TIMES.bins) + bin]!++
  }

  #numberOf(slot: number): number {
    return this.#view.getUint16(METER.numbers + 2 * slot, true)
  }

  #isRedirected(): boolean {
    return (this.#get(METERED.flags) & layout.FLOW_REDIRECTED) !== 0
  }

  #get(field: number): number {
    return this.words[(this.#at + field) / 4]!
  }

  #set(field: number, value: number): void {
    this.words[(this.#at + field) / 4] = value
  }

  /** Returns the index of a counter of the flow's backend node. */
  #terms(field: number): number {
    return (METER.terms + this.#view.getUint16(this.#at + METERED.terms, true) * TERMS.bytes + field) / 4
  }

  /** Returns the index of a counter of the flow's service. */
  #service(field: number): number {
    return (METER.services + this.#view.getUint16(this.#at + METERED.service, true) * SERVICE_TIMES.bytes + field) / 4
  }
}

function isCounted(phase: number): boolean {
  return phase >= PHASE_OPENING && phase <= PHASE_WAITING
}

function isEnding({ flags }: Headers): boolean {
  return (flags & (TCP_FIN | TCP_RST)) !== 0
}

function hasData(packet: Headers): boolean {
  return packet.isUdp || packet.tcpPayloadBytes > 0
}
