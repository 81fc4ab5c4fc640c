/** The pools of floating VIPs: which addresses they have, and which Services may use them. Pure. */
import { parseRange, rangeHas, type AddressRange } from '../../base/config/address-ranges.ts'
import { formatIp, isUnicast, mappedIpv4, parseIp, specialIpv6, type Ip } from '../../base/config/ip.ts'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import { familyOf, type KubeService } from './objects.ts'

export interface Pool {
  name: string
  ranges: readonly AddressRange[]
  /** Empty if every namespace may use the pool. */
  namespaces: ReadonlySet<string>
  autoAssign: boolean
}

export class Pools {
  readonly #named: readonly Pool[]
  /** The addresses of `publishedRanges` that are in no named pool. Its ranges still include the named pools. */
  readonly #rest: Pool
  /** In order of preference: a pool that is limited to namespaces comes first. */
  readonly #all: readonly Pool[]

  constructor(publishedRanges: readonly string[], named: KubernetesConfig['pools'] = []) {
    const rangesOf = (texts: readonly string[]) => texts.map((text) => parseRange(text)!)
    this.#named = named.map((one) => ({ ...one, ranges: rangesOf(one.addresses), namespaces: new Set(one.namespaces) }))
    const isNamed = ({ first, last }: AddressRange): boolean =>
      this.#named.some(({ ranges }) => ranges.some((range) => rangeHas(range, first) && rangeHas(range, last)))
    const ranges = rangesOf(publishedRanges).filter((range) => !isNamed(range))
    this.#rest = { name: 'default', ranges, namespaces: new Set(), autoAssign: true }
    const all = ranges.length > 0 ? [this.#rest, ...this.#named] : this.#named
    this.#all = all.toSorted((a, b) => Number(a.namespaces.size === 0) - Number(b.namespaces.size === 0))
  }

  of(address: string): Pool | undefined {
    const ip = parseIp(address)
    const has = ({ ranges }: Pool): boolean => ip !== undefined && ranges.some((range) => rangeHas(range, ip))
    return this.#named.find(has) ?? (has(this.#rest) ? this.#rest : undefined)
  }

  /** Without named pools, the only pool stands for every pool of the previous load balancer. */
  nameRequestedBy({ pool }: KubeService): string | undefined {
    return this.#named.length > 0 ? pool : undefined
  }

  /** Returns the pools from which DPR may choose addresses for a Service, in order of preference. */
  offeredTo(service: KubeService): Pool[] {
    const name = this.nameRequestedBy(service)
    return this.#all.filter(
      (pool) => (name === undefined ? pool.autoAssign : pool.name === name) && admits(pool, service),
    )
  }

  /**
   * Yields a pool's addresses in order. Skips those that are probably a subnet's network or broadcast address, or its
   * routers' anycast address (RFC 4291, 2.6.1). A Service can still request them.
   */
  *hostAddresses(pool: Pool, family: string): Generator<string, undefined> {
    const isSpecial = (ip: Ip) => (typeof ip === 'number' ? [0, 255].includes(ip % 256) : ip % 2n ** 64n === 0n)
    const holes = pool === this.#rest ? this.#named.flatMap(({ ranges }) => ranges) : []
    for (const { first, last } of rangesOfFamily(pool, family)) {
      for (let ip = first; ip <= last; ip++) {
        const hole = holes.find((range) => rangeHas(range, ip))
        if (hole !== undefined) ip = hole.last
        else if (!isSpecial(ip)) yield formatIp(ip)
        // Such ranges have millions of addresses. One of them is enough to report the mistake.
        if (!isSpecial(ip) && nonUnicastKind(ip) !== undefined) break
      }
    }
  }
}

export function admits({ namespaces }: Pool, { key }: KubeService): boolean {
  return namespaces.size === 0 || namespaces.has(key.slice(0, key.indexOf('/')))
}

export function rangesOfFamily({ ranges }: Pool, family: string): AddressRange[] {
  return ranges.filter(({ first }) => familyOf(formatIp(first)) === family)
}

/** Describes an address at which no client can reach a server. */
export function nonUnicastKind(ip: Ip): string | undefined {
  if (typeof ip === 'bigint') return mappedIpv4(ip) === undefined ? specialIpv6(ip) : 'an IPv4-mapped address'
  if (isUnicast(ip)) return undefined
  const first = ip >>> 24
  return first === 0 ? 'reserved' : first === 127 ? 'loopback' : first === 255 ? 'the broadcast address' : 'multicast'
}
