/**
 * Notices by rtnetlink notifications that another program has undone one of DPR's host changes, and names the loss.
 * The next host update restores it. Only addresses are put back here, because clients lose packets meanwhile.
 *
 * A deletion is a loss if the object is still wanted, so DPR's own deletions are none. A notification about a link or a
 * sysctl only causes a comparison with the wanted state. A socket filter drops the notifications about other
 * interfaces and routes, so containers and routing daemons cost almost nothing.
 *
 *   ifinfomsg    4 index | 8 flags | 12 changed flags       tcmsg   4 index | 12 parent | 18 priority
 *   ifaddrmsg    0 family | 1 prefix length | 4 index       ndmsg   4 index
 *   netconfmsg   4 attribute header | 8 index               rtmsg   4 table | 5 protocol
 */
import { formatIpv4, formatIpv6, ipBytes } from '../../system/ip/ip-text.ts'
import { AF_INET, AF_INET6, NETLINK_ROUTE } from '../../system/linux/libc.ts'
import { linkTableError, LinkTable, ROUTE_PROTOCOL } from '../../system/linux/links.ts'
import { attributeAt, encodeAttribute, fixedHeader, NLM_F_ACK, NLMSG_HEADER_BYTES } from '../../system/linux/netlink.ts'
import { requestAttribute } from '../../system/linux/netlink-request.ts'
import { keepGenerationSocket } from '../../system/linux/nft-generation.ts'
import { GROUPS, Notifications } from '../../system/linux/notifications.ts'
import { attachFilter, wordFilter, type Instruction } from '../../system/linux/socket-filter.ts'
import { LOOPBACK_IFINDEX } from '../../system/ip/protocols.ts'
import { TokenBucket } from '../../system/token-bucket.ts'
import { ownDevices } from '../linux/own-devices.ts'
import type { HostInterface } from './plan.ts'

/** Kernel ABI constants. */
const RTM = {
  newLink: 16,
  deleteLink: 17,
  newAddress: 20,
  deleteAddress: 21,
  newRoute: 24,
  deleteRoute: 25,
  newNeighbour: 28,
  deleteNeighbour: 29,
  deleteQdisc: 37,
  newFilter: 44,
  deleteFilter: 45,
  newSetting: 80,
} as const
const HEADER_BYTES = { address: 8, route: 12, neighbour: 12 }
const IFA = { address: 1, local: 2, cacheInfo: 6, flags: 8 }
const [RTA_DST, RTA_OIF, NDA_DST] = [1, 4, 1]
const NLM_F_CREATE_EXCL = 0x600
const RT_TABLE_LOCAL = 255
const RTPROT_KERNEL = 2
const RT_SCOPE = { link: 253, host: 254 }
const IFA_F_NOPREFIXROUTE = 0x200
const TC_H_CLSACT = 0xffff_fff1
const IFF_UP = 1
/** The index in a notification about `conf/all`. */
const ALL_INTERFACES = -1

/** The tc priorities that DPR uses. */
const PRIORITIES = { first: 48_093, last: 48_130 }
/** Pause before an address is put back again. `ip address flush` repeats until it finds no address. */
const REST_MS = 10
/** Time that reading notifications may take: 2 % of a core, after a burst that suffices for a thousand VIPs. */
const BUDGET_MS = { perSecond: 20, burst: 500 }

/** Drops new routes, neighbors and filters, and most deleted routes. Operands are in network byte order. */
const BY_TYPE: readonly Instruction[] = [
  [0x30, 0, 0, 4], // the low byte of the message type
  [0x15, 8, 0, RTM.newRoute],
  [0x15, 7, 0, RTM.newNeighbour],
  [0x15, 6, 0, RTM.newFilter],
  [0x15, 0, 6, RTM.deleteRoute],
  [0x30, 0, 0, NLMSG_HEADER_BYTES + 4],
  [0x15, 2, 0, RT_TABLE_LOCAL],
  [0x30, 0, 0, NLMSG_HEADER_BYTES + 5],
  [0x15, 0, 1, ROUTE_PROTOCOL],
  [0x06, 0, 0, 0xffff],
  [0x06, 0, 0, 0],
]

/** What the host must have, apart from the settings of `ownDevices`. */
export interface Wanted {
  interfaces: readonly HostInterface[]
  /** `now` if the address may be put back at once, and `later` if that needs a host update. */
  address(address: string, device: string): 'now' | 'later' | undefined
  /** Whether DPR needs its route to this destination, or this static neighbor. */
  route(destination: string): boolean
}

export class HostWatch {
  #isChangingFilters = false
  readonly #notifications: Notifications
  /** While the host is watched, the ruleset generation is read in every tick. */
  readonly #closeGenerationSocket: () => void
  readonly #budget = new TokenBucket(BUDGET_MS.perSecond, BUDGET_MS.burst)
  #wanted: Wanted | undefined
  #names = new Map<number, string>()
  #own = new Set<number>()
  /** Whether anything must be compared with the wanted state, and whether the host needs an update in any case. */
  #isSuspect = false
  #isDue = false
  /** The losses, each with the interface that it depends on. */
  readonly #lost = new Map<string, { ifindex: number; needsUp: boolean }>()
  /** The addresses that were just put back, and whether each is gone again. */
  readonly #resting = new Map<string, boolean>()

  /** @param listener called when `mayHaveLosses` is true @throws HostError E_LINK_TABLE */
  constructor(listener: () => void) {
    const groups = Object.values(GROUPS).reduce((all: number, group) => all | group, 0)
    this.#notifications = new Notifications(groups, linkTableError)
    this.#closeGenerationSocket = keepGenerationSocket()
    this.#notifications.listen(() => {
      const startMs = performance.now()
      this.#read()
      const nowMs = performance.now()
      this.#budget.charge(nowMs, nowMs - startMs)
      if (this.#budget.has(nowMs)) this.#notifications.resume()
      else setTimeout(() => this.#notifications.resume(), this.#budget.readyAtMs(nowMs) - nowMs).unref()
      if (this.mayHaveLosses) listener()
    })
    // Another program may have changed a new device before the filter let its notifications pass.
    ownDevices.onKept = () => {
      this.#select()
      this.#isSuspect = true
      listener()
    }
  }

  get mayHaveLosses(): boolean {
    return this.#isSuspect || this.#isDue || this.#lost.size > 0
  }

  /**
   * Call it before deleting what is no longer wanted.
   * @param isChangingFilters whether DPR may delete tc filters itself until the next call
   */
  want(wanted: Wanted, isChangingFilters: boolean): void {
    this.#read()
    this.#isChangingFilters = isChangingFilters
    this.#wanted = wanted
    this.#select()
  }

  /**
   * Returns the losses since the last call. An empty list means that an update is due for another reason.
   * @throws HostError E_LINK_TABLE
   */
  async takeLosses(): Promise<string[] | undefined> {
    this.#read()
    if (!this.mayHaveLosses) return undefined
    const [isDue, deleted] = [this.#isDue, [...this.#lost]]
    this.#isSuspect = this.#isDue = false
    this.#lost.clear()
    const links = new LinkTable().read()
    // What went with its interface returns with it.
    const lost = deleted.flatMap(([what, { ifindex, needsUp }]) =>
      links.some((link) => link.ifindex === ifindex && !(needsUp && link.isSetDown)) ? what : [],
    )
    lost.push(...(await ownDevices.losses(links)))
    return isDue || lost.length > 0 ? lost : undefined
  }

  /** Judges the waiting notifications. */
  #read(): void {
    /** Addresses, by name, whose local route is gone. */
    const unrouted = new Map<string, (() => void) | undefined>()
    this.#notifications.read((message) => {
      if (message === undefined) this.#isDue = true
      else this.#judge(message.readUInt16LE(4), message.subarray(NLMSG_HEADER_BYTES), unrouted)
    })
    for (const remove of unrouted.values()) remove?.()
  }

  close(): void {
    this.#wanted = ownDevices.onKept = undefined
    this.#notifications.close()
    this.#closeGenerationSocket()
  }

  #select(): void {
    const all = [{ name: 'lo', ifindex: LOOPBACK_IFINDEX }, ...(this.#wanted?.interfaces ?? []), ...ownDevices.all]
    this.#names = new Map(all.map(({ ifindex, name }) => [ifindex, name]))
    this.#own = new Set(ownDevices.all.map(({ ifindex }) => ifindex))
    const words = [ALL_INTERFACES, ...this.#names.keys()].map((index) => Buffer.from(Int32Array.of(index).buffer))
    const byIndex = wordFilter(
      words.map((word) => word.readUInt32BE()),
      [NLMSG_HEADER_BYTES + 4, NLMSG_HEADER_BYTES + 8],
    )
    attachFilter(this.#notifications.fd, [...BY_TYPE, ...byIndex])
  }

  #judge(type: number, body: Buffer, unrouted: Map<string, (() => void) | undefined>): void {
    if (type === RTM.deleteRoute) return this.#routeDeleted(body, unrouted)
    const ifindex = body.readInt32LE(type === RTM.newSetting ? 8 : 4)
    const name = ifindex === ALL_INTERFACES ? 'all' : this.#names.get(ifindex)
    if (name === undefined) return
    const isOwn = this.#own.has(ifindex)
    const lose = (what: string, needsUp = false) => void this.#lost.set(`${what} on ${name}`, { ifindex, needsUp })
    switch (type) {
      case RTM.deleteAddress: {
        const address = textOf(attributeAt(body.subarray(HEADER_BYTES.address), IFA.address))
        unrouted.set(`${address} ${name}`, undefined)
        if (this.#urgency(address, ifindex) === undefined) break
        lose(`address ${address}`)
        this.#putBack(address, ifindex)
        break
      }
      case RTM.deleteNeighbour: {
        const address = textOf(attributeAt(body.subarray(HEADER_BYTES.neighbour), NDA_DST))
        if (this.#wanted?.route(address)) lose(`neighbor ${address}`, true)
        break
      }
      case RTM.deleteQdisc:
        if (body.readUInt32LE(12) === TC_H_CLSACT) lose('tc filters')
        break
      case RTM.deleteFilter: {
        const priority = body.readUInt16LE(18)
        if (priority < PRIORITIES.first || priority > PRIORITIES.last) break
        if (this.#isChangingFilters) this.#isDue = true
        else lose(`tc filter ${priority}`)
        break
      }
      // The kernel deletes IPv4 routes without a notification when their interface goes down or has no address left.
      case RTM.newAddress:
        this.#isDue ||= !isOwn && name !== 'lo' && body[0] === AF_INET
        break
      case RTM.newLink:
        this.#isDue ||= !isOwn && (body.readUInt32LE(8) & body.readUInt32LE(12) & IFF_UP) !== 0
        this.#isSuspect = true
        break
      case RTM.deleteLink:
        this.#isSuspect = true
        break
      // A sysctl reload also resets the settings that have no notification.
      case RTM.newSetting:
        this.#isDue ||= !isOwn
        this.#isSuspect = true
    }
  }

  #routeDeleted(body: Buffer, unrouted: Map<string, (() => void) | undefined>): void {
    const attributes = body.subarray(HEADER_BYTES.route)
    const destination = textOf(attributeAt(attributes, RTA_DST))
    const ifindex = attributeAt(attributes, RTA_OIF)?.readInt32LE() ?? LOOPBACK_IFINDEX
    const key = `${destination} ${this.#names.get(ifindex)}`
    if (body[5] === RTPROT_KERNEL) {
      // The kernel adds an address's local route only together with the address, which is put back once it is deleted.
      if (unrouted.has(key) || this.#urgency(destination, ifindex) !== 'now') return
      unrouted.set(key, () => changeAddress(RTM.deleteAddress, destination, ifindex))
    } else if (this.#wanted?.route(destination)) this.#lost.set(`route to ${destination}`, { ifindex, needsUp: true })
  }

  #urgency(address: string, ifindex: number): ReturnType<Wanted['address']> {
    if (this.#wanted === undefined) return undefined
    return ownAddress(address, ifindex) ? 'now' : this.#wanted.address(address, this.#names.get(ifindex) ?? '')
  }

  #putBack(address: string, ifindex: number): void {
    if (this.#urgency(address, ifindex) !== 'now') return
    const key = `${address} ${ifindex}`
    if (this.#resting.has(key)) return void this.#resting.set(key, true)
    changeAddress(RTM.newAddress, address, ifindex)
    this.#resting.set(key, false)
    setTimeout(() => {
      const isGone = this.#resting.get(key)
      this.#resting.delete(key)
      if (isGone) this.#putBack(address, ifindex)
    }, REST_MS).unref()
  }
}

function ownAddress(address: string, ifindex: number) {
  return ownDevices.all.find((device) => device.ifindex === ifindex && device.address?.address === address)?.address
}

/** Adds or deletes a device's address or a VIP, in the form of `addressLine`. The next update reports any error. */
function changeAddress(type: number, address: string, ifindex: number): void {
  const bytes = ipBytes(address)
  const own = ownAddress(address, ifindex)
  const [family, scope] = bytes.length > 4 ? [AF_INET6, 0] : [AF_INET, own ? RT_SCOPE.link : RT_SCOPE.host]
  const header = fixedHeader(HEADER_BYTES.address, family, own?.prefixLength ?? 8 * bytes.length, 0, scope)
  header.writeInt32LE(ifindex, 4)
  // struct ifa_cacheinfo: the preferred and the valid lifetime, then two timestamps.
  const deprecated = [
    encodeAttribute(IFA.cacheInfo, new Uint8Array(Int32Array.of(0, -1, 0, 0).buffer)),
    encodeAttribute(IFA.flags, new Uint8Array(Int32Array.of(IFA_F_NOPREFIXROUTE).buffer)),
  ]
  const flags = NLM_F_ACK | (type === RTM.newAddress ? NLM_F_CREATE_EXCL : 0)
  const attributes = [encodeAttribute(IFA.local, bytes), ...(family === AF_INET6 ? deprecated : [])]
  requestAttribute({ protocol: NETLINK_ROUTE, type, flags, header }, attributes, [])
}

function textOf(address: Buffer | undefined): string {
  if (address === undefined) return ''
  return address.length > 4 ? formatIpv6(address) : formatIpv4(address.readUInt32BE())
}
