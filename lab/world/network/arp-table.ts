/** The ARP cache of one interface, with the default timers of Linux (arp(7)). */
import { ARP_REPLY, arpReply, parseArp, whoHas } from '../../../datapath/packet/arp.ts'
import { u32 } from '../../../system/ip/bytes.ts'

/** Time after which an entry in use is verified: `base_reachable_time` plus `delay_first_probe_time`. */
const VERIFY_MS = 35_000
const RETRANSMIT_MS = 1_000
const REQUESTS_MAX = 3

export interface ArpLink {
  mac: Uint8Array
  address: number
  transmit: (frame: Uint8Array) => void
  /** Whether this interface answers requests for an address. */
  answers: (address: number) => boolean
  /** Called when an address gets another MAC. */
  changed?: (address: number, mac: Uint8Array) => void
  now: () => number
  after: (ms: number, task: () => void) => () => void
}

interface Entry {
  mac: Uint8Array | undefined
  confirmedMs: number
  waiting: ((mac: Uint8Array) => void)[]
  /** Set while requests are being sent. */
  cancel: (() => void) | undefined
}

export class ArpTable {
  readonly #link: ArpLink
  readonly #entries = new Map<number, Entry>()

  constructor(link: ArpLink) {
    this.#link = link
  }

  /** The resolved addresses and their MACs. */
  known(): [number, Uint8Array][] {
    return [...this.#entries].flatMap(([address, { mac }]) => (mac === undefined ? [] : [[address, mac]]))
  }

  flush(): void {
    for (const { cancel } of this.#entries.values()) cancel?.()
    this.#entries.clear()
  }

  /** Calls `send` once the address is resolved, or never. */
  resolve(address: number, send: (mac: Uint8Array) => void): void {
    const entry = this.#entryOf(address)
    if (entry.mac === undefined) entry.waiting.push(send)
    else send(entry.mac)
    if (entry.cancel === undefined && this.#link.now() - entry.confirmedMs > VERIFY_MS) this.#request(address, entry, 0)
  }

  receive(frame: Uint8Array): void {
    const arp = parseArp(frame)
    if (arp === undefined) return
    const { mac, answers, transmit, changed, now } = this.#link
    const isAsked = arp.operation !== ARP_REPLY && arp.sender !== arp.target && answers(arp.target)
    if (isAsked) transmit(arpReply(mac, arp.target, arp))
    if (arp.sender === 0 || !(isAsked || this.#entries.has(arp.sender))) return
    const entry = this.#entryOf(arp.sender)
    if (entry.mac === undefined || u32(entry.mac, 2) !== u32(arp.senderMac, 2)) changed?.(arp.sender, arp.senderMac)
    entry.cancel?.()
    Object.assign(entry, { mac: arp.senderMac, confirmedMs: now(), cancel: undefined })
    for (const send of entry.waiting.splice(0)) send(arp.senderMac)
  }

  #entryOf(address: number): Entry {
    return this.#entries.getOrInsertComputed(address, () => ({
      mac: undefined,
      confirmedMs: -Infinity,
      waiting: [],
      cancel: undefined,
    }))
  }

  #request(address: number, entry: Entry, sent: number): void {
    if (sent === REQUESTS_MAX) {
      Object.assign(entry, { mac: undefined, waiting: [], cancel: undefined })
      return
    }
    const request = whoHas(this.#link.mac, this.#link.address, address)
    if (entry.mac !== undefined) request.set(entry.mac)
    this.#link.transmit(request)
    entry.cancel = this.#link.after(RETRANSMIT_MS, () => this.#request(address, entry, sent + 1))
  }
}
