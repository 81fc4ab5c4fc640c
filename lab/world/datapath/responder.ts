/** A model of the eBPF responder for ARP (responder.h). The daemon's own code writes its map. */
import * as at from '../../../datapath/kernel/state/responder-layout.generated.ts'
import { ARP_REQUEST, arpReply, parseArp, whoHas } from '../../../datapath/packet/arp.ts'
import type { Nic } from '../machine/kernel.ts'
import { hasMacAt } from './headers.ts'

const { RESPONDER, RESPONDER_LINK: LINK, RESPONDER_VIP: VIP } = at

export class SimulatedResponder {
  readonly memory: ArrayBufferLike
  readonly #view: DataView

  constructor(memory: ArrayBufferLike = new ArrayBuffer(RESPONDER.bytes)) {
    this.memory = memory
    this.#view = new DataView(memory)
  }

  /** `dpr_arp`. @returns false if the frame continues to the worker and the stack */
  answer(nic: Pick<Nic, 'ifindex' | 'mac' | 'transmit'>, frame: Uint8Array, nowMs: number): boolean {
    const view = this.#view
    const arp = parseArp(frame)
    const links = this.#links()
    const link = links.find((one) => view.getUint32(one + LINK.ifindex, true) === nic.ifindex)
    if (arp === undefined || link === undefined) return false
    if (links.some((one) => hasMacAt(new Uint8Array(this.memory), one + LINK.mac, arp.senderMac))) {
      if (!hasMacAt(nic.mac, 0, arp.senderMac)) view.setUint32(link + LINK.sharesSegment, 1, true)
      return false
    }
    const used = this.#find(arp.sender)
    if (used !== undefined) this.#setMs(used + VIP.lease, 0)
    const vip = used === undefined && arp.operation === ARP_REQUEST ? this.#find(arp.target) : undefined
    if (vip === undefined) return false
    const leaseMs = this.#ms(vip + VIP.lease)
    const isForeign = ![0, nic.ifindex].includes(view.getUint32(vip + VIP.ifindex, true))
    if (leaseMs === 0 || nowMs > leaseMs + at.ANSWER_GRACE_MS) return false
    if (isForeign && view.getUint32(link + LINK.sharesSegment) !== 0) return false
    const isClaimed = nowMs <= leaseMs + at.CLAIM_GRACE_MS
    if (nowMs > leaseMs && arp.sender !== 0) {
      const probedMs = this.#ms(vip + VIP.probed)
      if (!isClaimed && nowMs > probedMs + at.PROBE_VALID_MS)
        this.#setMs(vip + VIP.silentUntil, nowMs + at.PROBE_WAIT_MS)
      if (nowMs > probedMs + at.PROBE_WAIT_MS) {
        this.#setMs(vip + VIP.probed, nowMs)
        nic.transmit(whoHas(nic.mac, 0, arp.target))
      }
    }
    if (!isClaimed && (arp.sender === 0 || nowMs < this.#ms(vip + VIP.silentUntil))) return false
    nic.transmit(arpReply(nic.mac, arp.target, arp))
    view.setUint32(RESPONDER.answers, view.getUint32(RESPONDER.answers, true) + 1, true)
    return true
  }

  #links(): number[] {
    const links: number[] = []
    for (let one = RESPONDER.links; this.#view.getUint32(one + LINK.ifindex) !== 0; one += LINK.bytes) links.push(one)
    return links
  }

  #find(address: number): number | undefined {
    const length = this.#view.getUint32(RESPONDER.vipCount, true)
    const vips = Array.from({ length }, (_, i) => RESPONDER.vips + i * VIP.bytes)
    return vips.find((vip) => this.#view.getUint32(vip + VIP.number) === address)
  }

  #ms(offset: number): number {
    return Number(this.#view.getBigUint64(offset, true)) / 1e6
  }

  #setMs(offset: number, ms: number): void {
    this.#view.setBigUint64(offset, BigInt(Math.round(ms * 1e6)), true)
  }
}
