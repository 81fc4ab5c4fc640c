/**
 * Finds the VIPs whose subnet this node's replies would not reach (docs/design/paths.md#return-routes). Only subnets on
 * the further NICs of peers are tested, because gossip proves the route to a node IP.
 */
import type { Attachment, Member } from '../../../../gossip/types.ts'
import { formatIpBlock, isIn, isPrivateIpv4, parseIp, type IpBlock } from '../../../base/config/ip.ts'
import type { HostRoutes } from '../../../host/interfaces.ts'
import { longestMatch } from '../../../host/links/pool-subnets.ts'
import type { AnnouncedAddress } from '../../../state/vip-owners.ts'
import type { Prober } from '../../reachability/prober.ts'

/** A route that has worked is given up after this many consecutive unanswered pings. */
const MISSES_MAX = 3

interface Subnet {
  vips: string[]
  /** A peer's address in the subnet. */
  destination: string
  /** Set if a default route must be tested. */
  pinged: { address: string; port: number } | undefined
  result: { isRouted: boolean; missesLeft: number; dueMs: number }
}

export interface ReturnRoutesOptions extends Pick<HostRoutes, 'routeKind'> {
  prober: Pick<Prober, 'host'>
}

export class ReturnRoutes {
  readonly #options: ReturnRoutesOptions
  #subnets = new Map<string, Subnet>()

  constructor(options: ReturnRoutesOptions) {
    this.#options = options
  }

  get unrouted(): string[] {
    return [...this.#subnets.values()].flatMap(({ result, vips }) => (result.isRouted ? [] : vips))
  }

  /** @param usable this node's interfaces that are up */
  plan(
    vips: readonly Pick<AnnouncedAddress, 'address' | 'vipOwners'>[],
    members: readonly Member[],
    usable: readonly Attachment[],
  ): void {
    const before = this.#subnets
    this.#subnets = new Map()
    const peers = members.filter(
      ({ self, status, record }) => !self && status === 'alive' && record.attachments.length > 1,
    )
    if (peers.length === 0) return
    for (const { address, vipOwners } of vips) {
      if (longestMatch(address, usable) !== undefined) continue
      const peer = [...vipOwners, ...peers].find(
        ({ self, record }) => !self && longestMatch(address, record.attachments),
      )
      if (peer === undefined) continue
      const { attachments, gossipPort: port } = peer.record
      const { attachment, subnet } = longestMatch(address, attachments)!
      const destination = addressIn(subnet, attachment)
      const isShared = ({ segment }: Attachment): boolean => usable.some((own) => own.segment === segment)
      if (attachment === attachments[0] || isShared(attachment) || destination === undefined) continue
      const key = formatIpBlock(subnet)
      const needsPing = isPrivateIpv4(attachment.address) && attachments.some(isShared)
      const watched = this.#subnets.getOrInsert(key, {
        vips: [],
        destination,
        pinged: needsPing ? { address: attachment.address, port } : undefined,
        result: before.get(key)?.result ?? { isRouted: true, missesLeft: 1, dueMs: -Infinity },
      })
      watched.vips.push(address)
    }
  }

  /** Starts the tests that are due. */
  tick(nowMs: number, intervalMs: number): void {
    for (const subnet of this.#subnets.values()) {
      if (nowMs < subnet.result.dueMs) continue
      subnet.result.dueMs = nowMs + intervalMs
      void this.#test(subnet)
    }
  }

  async #test({ vips, destination, pinged, result }: Subnet): Promise<void> {
    const kind = this.#options.routeKind(destination, vips[0]!)
    if (kind !== 'default' || pinged === undefined) {
      if (kind !== undefined) result.isRouted = kind !== 'none'
      return
    }
    // A refusal proves nothing, because a router may have sent it.
    const { routed } = await this.#options.prober.host(undefined, pinged)
    if (routed === 'failed') return
    result.missesLeft = routed === 'answers' ? MISSES_MAX : result.missesLeft - 1
    result.isRouted = result.missesLeft > 0
  }
}

function addressIn(subnet: IpBlock, { address, subnets = [] }: Attachment): string | undefined {
  return [address, ...subnets.map((text) => text.split('/', 1)[0]!)].find((text) => {
    const ip = parseIp(text)
    return ip !== undefined && isIn(subnet, ip)
  })
}
