/** A model of the floating IP filter (floating.bpf.c), for unfragmented TCP and UDP. */
import { ARRIVAL_SEQUENCE } from '../../../datapath/packet/probes-layout.generated.ts'
import type { FilteredAddress } from '../../../datapath/kernel/floating-filter.ts'
import type { NodePort } from '../../../datapath/linux/node-ports.ts'
import { isAddressProbe, isProbePort } from '../../../datapath/packet/address-probe.ts'
import { replaceAddress } from '../../../datapath/packet/nat.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { UDP_BYTES } from '../network/frames.ts'
import type { Headers } from './headers.ts'

export class SimulatedFloatingFilter {
  #ips: { address: number; anchor: number; isAnchorNodeIp: boolean; isRemote: boolean }[] = []
  #ports: readonly NodePort[] = []
  readonly #arrivals: ('client' | 'probe' | undefined)[] = []

  set(addresses: readonly FilteredAddress[]): void {
    this.#ips = addresses.map(({ address, anchor = address, ...flags }) => ({
      ...flags,
      address: parseIpv4(address),
      anchor: parseIpv4(anchor),
    }))
  }

  setPorts(ranges: readonly NodePort[]): void {
    this.#ports = ranges
  }

  takeArrivals(position: number): { hasArrived: boolean; hasProbeArrived: boolean } {
    const arrival = this.#arrivals[position]
    this.#arrivals[position] = undefined
    return { hasArrived: arrival !== undefined, hasProbeArrived: arrival === 'probe' }
  }

  /** Notes an arrival, and rewrites an anchor in the frame and in `packet`. */
  ingress(frame: Uint8Array, packet: Headers): 'passed' | 'dropped' {
    const position = this.#ips.findIndex(
      ({ address, anchor }) => packet.destination === address || packet.destination === anchor,
    )
    if (position < 0 || !packet.isToPort(this.#ports)) return 'passed'
    if (isArrivalProbe(packet)) {
      this.#arrivals[position] = 'probe'
      return 'dropped'
    }
    const ip = this.#ips[position]!
    if (ip.isAnchorNodeIp && isPrivate(packet.source)) return 'passed'
    if (!isAddressProbe(packet)) this.#arrivals[position] ??= 'client'
    if (packet.destination !== ip.address) replaceAddress(frame, packet, 'destination', ip, false)
    packet.destination = ip.address
    return 'passed'
  }

  /** Steers a server's reply to the worker while a peer is the receiver, or else restores the anchor. */
  egress(frame: Uint8Array, packet: Headers, isMarked: boolean): 'passed' | 'steered' {
    const ip = this.#ips.find(({ address }) => address === packet.source)
    if (ip === undefined) return 'passed'
    if (ip.isRemote && !isMarked && packet.hasPorts) return 'steered'
    if (ip.anchor !== ip.address) replaceAddress(frame, packet, 'source', { address: ip.anchor }, false)
    return 'passed'
  }
}

function isArrivalProbe({ sourcePort, isUdp, udpBytes, isSyn, sequence }: Headers): boolean {
  if (!isProbePort(sourcePort)) return false
  return isUdp ? udpBytes === UDP_BYTES : isSyn && sequence === ARRIVAL_SEQUENCE
}

/** RFC 1918 and RFC 6598. */
function isPrivate(address: number): boolean {
  return address >>> 24 === 10 || address >>> 20 === 0xac1 || address >>> 16 === 0xc0a8 || address >>> 22 === 0x191
}
