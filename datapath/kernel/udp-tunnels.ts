/**
 * Tunnels in UDP, for networks that let neither protocol 4 nor 41 pass: puts the programs of udp.bpf.c on the interfaces, and
 * tells them which members take such tunnels. The filters keep programs and maps alive, so what goes on without a daemon goes on
 * in UDP; the next daemon replaces them, or takes them off.
 */
import { AddressMap, addressBytes, ADDRESS_MAP_ENTRIES_MAX } from './address-map.ts'
import { type KernelObject, loadObject } from './libbpf.ts'
import { type FilterPlace, filterName, filterProgram, putFilter, removeFilter } from './tc-filter.ts'
import { DatapathError } from '../errors.ts'
import { hasEgressHook, type InterfaceIdentity } from '../linux/links.ts'

const NAME = 'dpr-udp'
/** Preferences ahead of all that reads tunnels, and behind all that makes them. */
const ARRIVING_PREFERENCE = 48_099
const LEAVING_PREFERENCE = 48_105
/** Size of `here` in udp.bpf.c: two addresses and a port. */
const CONSTANTS_BYTES = 12

export interface UdpTunnelsOptions {
  /** Address of this host, as its packets bear it on the wire. */
  own: string
  port: number
}

export class UdpTunnels {
  readonly #options: UdpTunnelsOptions
  readonly #members = new AddressMap('members')
  #object: KernelObject<'dpr_wrap' | 'dpr_unwrap', 'members'> | undefined
  #knownAs: string | undefined

  constructor(options: UdpTunnelsOptions) {
    this.#options = options
  }

  /**
   * Puts the programs on interfaces, each of which has a clsact qdisc already. Filters that an earlier daemon or call left there
   * are replaced without a gap. An interface without an egress hook only decapsulates.
   * @param knownAs the address of this host by which members know it
   * @throws DatapathError E_NO_BPF, also where somebody else has a filter
   */
  attach(links: readonly InterfaceIdentity[], knownAs: string): void {
    const before = this.#object
    const isSame = before !== undefined && knownAs === this.#knownAs
    const object = isSame ? before : this.#load(knownAs)
    this.#object = object
    this.#knownAs = knownAs
    try {
      const { dpr_wrap: wrap, dpr_unwrap: unwrap } = object.programs
      for (const link of links) {
        const [arriving, leaving] = placesOn(link)
        put(link, arriving, unwrap)
        if (hasEgressHook(link)) put(link, leaving, wrap)
        else if (filterName(leaving) === NAME) removeFilter(leaving)
      }
    } finally {
      if (!isSame) before?.close()
    }
  }

  /**
   * Sets the addresses to and from which tunnels are in UDP.
   * @param ports of the members there
   * @throws DatapathError as `AddressMap`
   */
  setMembers(ports: ReadonlyMap<string, number>): void {
    this.#members.replace(ports)
  }

  /** Whether one of these interfaces has lost a filter. */
  isMissing(links: readonly InterfaceIdentity[]): boolean {
    return links.some((link) => {
      const [arriving, leaving] = placesOn(link)
      return filterProgram(arriving) === undefined || (filterProgram(leaving) === undefined && hasEgressHook(link))
    })
  }

  /** Lets programs and maps go, which stay at work where they are attached. Idempotent. */
  close(): void {
    this.#members.release()
    this.#object?.close()
    this.#object = undefined
  }

  #load(knownAs: string): KernelObject<'dpr_wrap' | 'dpr_unwrap', 'members'> {
    const { own, port } = this.#options
    const constants = new DataView(new ArrayBuffer(CONSTANTS_BYTES))
    for (const [at, address] of [knownAs, own].entries()) {
      for (const [i, byte] of addressBytes(address).entries()) constants.setUint8(4 * at + i, byte)
    }
    constants.setUint16(8, port)
    const object = loadObject({
      path: 'udp.bpf.o',
      programs: ['dpr_wrap', 'dpr_unwrap'],
      maps: ['members'],
      entries: { members: ADDRESS_MAP_ENTRIES_MAX },
      constants,
    })
    this.#members.fill(object.maps.members)
    return object
  }
}

/** Takes the programs off an interface, be they an earlier daemon's. Other people's filters stay. */
export function removeUdpTunnels(link: Pick<InterfaceIdentity, 'ifindex'>): void {
  for (const place of placesOn(link)) if (filterName(place) === NAME) removeFilter(place)
}

function placesOn({ ifindex }: Pick<InterfaceIdentity, 'ifindex'>): [arriving: FilterPlace, leaving: FilterPlace] {
  return [
    { ifindex, priority: ARRIVING_PREFERENCE },
    { ifindex, priority: LEAVING_PREFERENCE, isEgress: true },
  ]
}

function put({ name }: InterfaceIdentity, place: FilterPlace, programFd: number): void {
  const there = filterName(place)
  const direction = place.isEgress === true ? 'egress' : 'ingress'
  const { errno, reason } =
    there === undefined || there === NAME
      ? putFilter(place, programFd, NAME)
      : { errno: -1, reason: `preference ${place.priority} at ${direction} holds the filter ${there}` }
  if (errno === 0) return
  throw new DatapathError(
    'E_NO_BPF',
    `cannot put tunnels into UDP on ${name}: ${reason}`,
    `It needs CAP_NET_ADMIN, a kernel with CONFIG_NET_CLS_BPF, and preference ${place.priority} at ${direction} to itself.`,
  )
}
