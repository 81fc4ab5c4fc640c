/** The router between the clients and the nodes. A cloud or ECMP changes its decisions through `nextHop`. */
import { decrementTtl } from '../../../datapath/packet/checksum.ts'
import { u32 } from '../../../system/ip/bytes.ts'
import { PROTOCOL_ICMP } from '../../../system/ip/protocols.ts'
import type { Scheduler } from '../time/scheduler.ts'
import { ArpTable } from './arp-table.ts'
import { DESTINATION_AT, icmpFrame, IP_AT, isIpv4, L4_AT, PROTOCOL_AT, SOURCE_AT, TTL_AT } from './frames.ts'
import type { Port, Switch } from './switch.ts'

export const ROUTER = 'router'
export const ICMP_ECHO = 8
export const ICMP_ECHO_REPLY = 0

export interface RouterLink {
  switch: Switch
  address: number
  /** Whether an address is on this link. */
  has: (address: number) => boolean
  /** Whether the router answers ARP for all addresses that are not on the link, as hosting providers do. */
  isProxy?: boolean
}

export class Router {
  /** Returns the address to which a frame goes next, or undefined to drop it. It may translate the frame. */
  nextHop: (frame: Uint8Array, from: string) => number | undefined = (frame) => u32(frame, DESTINATION_AT)
  /** Called when ARP gives an address to another machine. */
  onLearned: (address: number, machine: string) => void = () => undefined
  readonly #scheduler: Scheduler
  readonly #links: (RouterLink & { port: Port; arp: ArpTable })[] = []
  readonly #vips: ReadonlySet<number>

  /** @param vips the site's VIPs or floating IPs */
  constructor(scheduler: Scheduler, vips: readonly number[]) {
    this.#scheduler = scheduler
    this.#vips = new Set(vips)
  }

  connect(link: RouterLink): void {
    const port: Port = {
      owner: ROUTER,
      mac: Uint8Array.of(2, 0, 0, 0xfe, 0, this.#links.length),
      receive: (frame, from) => (isIpv4(frame) ? this.#receive(frame, from) : arp.receive(frame)),
    }
    const arp = new ArpTable({
      mac: port.mac,
      address: link.address,
      transmit: (frame) => link.switch.send(port, frame),
      answers: (address) => address === link.address || (link.isProxy === true && !link.has(address)),
      changed: (address, mac) => this.onLearned(address, link.switch.portOf(mac)!.owner),
      now: this.#scheduler.now,
      after: (ms, task) => this.#scheduler.after(ms, task),
    })
    link.switch.plug(port)
    this.#links.push({ ...link, port, arp })
  }

  #receive(frame: Uint8Array, from: string): void {
    const [source, destination] = [u32(frame, SOURCE_AT), u32(frame, DESTINATION_AT)]
    if (this.#links.some(({ address }) => address === destination)) {
      if (frame[PROTOCOL_AT] === PROTOCOL_ICMP && frame[L4_AT] === ICMP_ECHO)
        this.#send(icmpFrame(destination, source, ICMP_ECHO_REPLY), source, ROUTER, false)
      return
    }
    const next = this.nextHop(frame, from)
    if (next === undefined || frame[TTL_AT]! <= 1) return
    decrementTtl(frame, IP_AT)
    // A cloud translates a floating IP as the destination into an anchor, and an anchor as the source into a floating IP.
    this.#send(frame, next, from, this.#vips.has(destination) || this.#vips.has(u32(frame, SOURCE_AT)))
  }

  #send(frame: Uint8Array, next: number, from: string, isClientPath: boolean): void {
    const link = this.#links.find(({ has }) => has(next))
    link?.arp.resolve(next, (mac) => {
      frame.set(mac)
      frame.set(link.port.mac, 6)
      link.switch.send(link.port, frame, { from, isClientPath })
    })
  }
}
