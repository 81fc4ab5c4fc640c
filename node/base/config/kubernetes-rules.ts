/** Rules that apply only to a configuration with a `kubernetes` section. */
import { parseRange, rangeHas } from './address-ranges.ts'
import type { KubernetesConfig } from './kubernetes-keys.ts'
import { repeated, type Rule } from './rule.ts'

function poolProblems({ pools }: KubernetesConfig): ReturnType<Rule> {
  const ranges = pools.flatMap(({ name, addresses }, pool) =>
    addresses.map((text, at) => ({ ...parseRange(text)!, name, path: ['kubernetes', 'pools', pool, 'addresses', at] })),
  )
  const overlaps = ranges.flatMap((one, at) => {
    const other = ranges
      .slice(0, at)
      .find((earlier) => earlier.name !== one.name && (rangeHas(earlier, one.first) || rangeHas(one, earlier.first)))
    const remedy = 'put each address in only one pool'
    return other === undefined ? [] : { path: one.path, because: `which overlaps the pool ${other.name}`, remedy }
  })
  const pathOf = (at: number) => ['kubernetes', 'pools', at, 'name']
  return [...repeated(pools, ({ name }) => name, pathOf), ...overlaps]
}

/** Kubernetes is the only source of services and VIPs, and a Service gets either floating VIPs or node IPs. */
export const kubernetesFits: Rule = (sections) => {
  const { kubernetes, services, published, anycast, publishedRanges = [], publishNodeAddress, addressing } = sections
  if (kubernetes === undefined) return []
  const because = 'but the kubernetes section is set'
  const surplus = Object.entries({ services, published, anycast }).filter(([, list = []]) => list.length > 0)
  const hasBothModes = publishNodeAddress === true && publishedRanges.length > 0
  return [
    ...poolProblems(kubernetes),
    ...surplus.map(([name]) => ({ path: [name], because, remedy: 'remove the key, and create Services instead' })),
    ...(sections.docker ? [{ path: ['docker'], because, remedy: 'remove it, and use readiness probes' }] : []),
    ...(addressing === 'nat' ? [{ path: ['addressing'], because, remedy: 'use another addressing mode' }] : []),
    ...(hasBothModes
      ? [{ path: ['publishNodeAddress'], because: `${because} with a pool`, remedy: 'use either node IPs or a pool' }]
      : []),
  ]
}
