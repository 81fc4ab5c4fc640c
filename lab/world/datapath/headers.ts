/** Parses the frames that the simulated filters see. */
import type { NodePort } from '../../../datapath/linux/node-ports.ts'
import { IpView, TCP_ACK, TCP_SYN } from '../../../datapath/packet/ip-view.ts'
import { PROTOCOL_TCP, PROTOCOL_UDP } from '../../../system/ip/protocols.ts'
import { IP_AT } from '../network/frames.ts'

/** The reserved flag of the IP header stands for `JUDGED_MARK` between a raw socket and the egress filters. */
export const MARK = { at: 6, bit: 0x80 } as const

export class Headers extends IpView {
  /** Whether the packet is valid TCP or UDP. */
  readonly hasPorts: boolean
  readonly isUdp: boolean
  readonly isSyn: boolean

  constructor(frame: Uint8Array, at = IP_AT) {
    super()
    const isValid = this.parse(frame, at, frame.length - at) === 0
    this.isUdp = this.protocol === PROTOCOL_UDP
    this.hasPorts = isValid && (this.isUdp || this.protocol === PROTOCOL_TCP)
    this.isSyn = (this.flags & (TCP_SYN | TCP_ACK)) === TCP_SYN
  }

  get mayOpenFlow(): boolean {
    return this.isSyn || this.isUdp
  }

  /** The ports of a client's packet, in the flow table's format. */
  get ports(): number {
    return ((this.sourcePort << 16) | this.destinationPort) >>> 0
  }

  /** The same for a server's packet. */
  get replyPorts(): number {
    return ((this.destinationPort << 16) | this.sourcePort) >>> 0
  }

  isToPort(ranges: readonly NodePort[]): boolean {
    const { hasPorts, isUdp, destinationPort: to } = this
    return (
      hasPorts &&
      ranges.some(({ protocol, port, last = port }) => (protocol === 'udp') === isUdp && port <= to && to <= last)
    )
  }
}

export function hasMacAt(frame: Uint8Array, at: number, mac: Uint8Array): boolean {
  for (let i = 0; i < mac.length; i++) if (frame[at + i] !== mac[i]) return false
  return true
}
