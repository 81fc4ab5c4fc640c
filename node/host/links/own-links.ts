/**
 * Derives the local link details needed by the cluster state, the snapshot and VIP claims. Reads the kernel's routes.
 */
import type { Attachment } from '../../../gossip/types.ts'
import { formatIpv4 } from '../../../system/ip/ip-text.ts'
import type { HostRoutes } from '../interfaces.ts'
import type { HostAttachment } from './host-facts.ts'
import { withUnderlay } from './vpn.ts'

/** MTU assumed while the host has no interface. */
const MTU_USUAL = 1_500
/** Maximum number of neighbors to probe for a connectivity check on an L2 segment without a router. */
const ACQUAINTANCES_MAX = 8

type NamedLink = ClaimLink & { readonly interface: string }

export interface OwnLinks {
  /** Interfaces that are up. */
  readonly usable: readonly Attachment[]
  /** Interface index by local address. */
  readonly ifindexOf: ReadonlyMap<string, number>
  /** Smallest interface MTU, in bytes. */
  readonly mtu: number
  /** Links on which VIPs can be claimed, including links that are down. */
  readonly claimLinks: readonly NamedLink[]
}

/** Returns the smallest MTU, bytes. */
export function smallestMtu(attachments: readonly Pick<HostAttachment, 'mtu'>[]): number {
  return attachments.length === 0 ? MTU_USUAL : Math.min(...attachments.map(({ mtu }) => mtu))
}

export function ownLinks(routes: HostRoutes, attachments: readonly HostAttachment[]): OwnLinks {
  const claimLinks = withUnderlay(attachments).map(({ segment, up, interface: name, ifindex, mac, address }) => ({
    segment,
    up,
    interface: name,
    ifindex,
    mac,
    address,
    // Read the routes on every access instead of caching them, because they reappear only some time after the link
    // comes up.
    get gateways() {
      return routes.gatewaysOf(name).map(formatIpv4)
    },
    get acquaintances() {
      return routes.neighboursOf(name, ACQUAINTANCES_MAX)
    },
  }))
  return {
    usable: attachments.filter(({ up }) => up).map(gossipAttachment),
    ifindexOf: new Map(attachments.map(({ address, ifindex }) => [address, ifindex])),
    mtu: smallestMtu(attachments),
    claimLinks,
  }
}

/** This host's routers. A peer that advertises a router's address or MAC as its own is misconfigured or malicious. */
export interface Routers {
  readonly addresses: ReadonlySet<string>
  /** MAC addresses of the routers that are in the kernel's neighbor table. */
  readonly macs: ReadonlySet<string>
}

/** Interval at which the routers are re-read. Routers and routes can change without any interface change. */
const ROUTERS_MS = 5_000

export class RouterWatch {
  readonly #read: (links: readonly NamedLink[]) => Routers
  #links: readonly NamedLink[] = []
  #found: Routers = { addresses: new Set(), macs: new Set() }
  #readMs = -Infinity

  constructor(read: (links: readonly NamedLink[]) => Routers) {
    this.#read = read
  }

  /** Returns the routers; the same object as long as nothing has changed. */
  poll(links: readonly NamedLink[], nowMs: number): Routers {
    if (links === this.#links && nowMs - this.#readMs < ROUTERS_MS) return this.#found
    this.#links = links
    this.#readMs = nowMs
    const found = this.#read(links)
    if (!same(found.addresses, this.#found.addresses) || !same(found.macs, this.#found.macs)) this.#found = found
    return this.#found
  }
}

export function readRouters(routes: HostRoutes, links: readonly NamedLink[]): Routers {
  const ofLinks = links.map((link) => ({ link, gateways: link.gateways }))
  return {
    addresses: new Set([...ofLinks.flatMap(({ gateways }) => gateways), ...routes.ipv6([]).gateways]),
    macs: new Set(ofLinks.flatMap(({ link, gateways }) => routes.macsOf(link.interface, gateways))),
  }
}

function same(one: ReadonlySet<string>, other: ReadonlySet<string>): boolean {
  return one.size === other.size && one.isSubsetOf(other)
}

/** A link with the details needed to send ARP requests on it. */
export interface ClaimLink extends SegmentLink {
  ifindex: number
  /** MAC address in lower case, with colons. */
  mac: string
  /** This host's IP address on the segment. */
  address: string
}

export function gossipAttachment({ segment, address, mac, mtu, subnets }: HostAttachment): Attachment {
  return { segment, address, mac, mtu, ...(subnets && { subnets }) }
}

export interface SegmentLink {
  segment: string
  up: boolean
  /** On-link routers, IPv4. */
  gateways: readonly string[]
  /** Some addresses from this host's neighbor table on the segment, which may include clients. */
  acquaintances: readonly string[]
}
