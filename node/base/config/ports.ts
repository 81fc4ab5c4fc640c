/** Port ranges of services: parsing, formatting and set operations. */
import { PORT_MAX } from './service-syntax.ts'

/** Ports that imply a web check. On other ports, a GET could disturb a non-HTTP server. */
export const WEB_PORTS: ReadonlyMap<number, 'http' | 'https'> = new Map([
  [80, 'http'],
  [443, 'https'],
  [8080, 'http'],
  [8443, 'https'],
])

/** An inclusive range. A single port has `first` equal to `last`. */
export interface PortRange {
  readonly first: number
  readonly last: number
}

/** The keys of a `services` entry that determine its name and ports. */
interface PortKeys {
  readonly name?: string | undefined
  readonly protocol: string
  readonly port?: number | undefined
  readonly ports?: readonly (number | string)[] | undefined
  readonly vips?: readonly string[] | undefined
}

/** Parses `80` or `30000-30100`. Returns undefined for anything else. */
export function parsePortRange(written: number | string): PortRange | undefined {
  const [, from, to = from] = /^([1-9]\d{0,4})(?: ?[-–] ?([1-9]\d{0,4}))?$/u.exec(String(written)) ?? []
  const [first, last] = [Number(from), Number(to)]
  return first <= last && last <= PORT_MAX ? { first, last } : undefined
}

export function formatPortRange({ first, last }: PortRange): string {
  return first === last ? String(first) : `${first}-${last}`
}

/** Returns the ports of a validated `services` entry, in the configured order. */
export function portsOfEntry({ port, ports }: PortKeys): PortRange[] {
  return (ports ?? (port === undefined ? [] : [port])).map((written) => parsePortRange(written)!)
}

/**
 * Returns the name of a `services` entry. The default, such as `tcp/80` or `tcp/443@10.1.0.101`, has only the first
 * port and VIP, so that it stays the same when the operator adds more.
 */
export function nameOfEntry(entry: PortKeys): string {
  const { name, protocol, ports, vips } = entry
  const port = portsOfEntry({ ...entry, ports: ports?.slice(0, 1) })
    .map(formatPortRange)
    .join()
  return name ?? `${protocol}/${port}${vips === undefined ? '' : `@${vips[0]}`}`
}

export function overlaps(a: PortRange, b: PortRange): boolean {
  return a.first <= b.last && b.first <= a.last
}

export function hasPort(ranges: readonly PortRange[], port: number): boolean {
  return ranges.some(({ first, last }) => first <= port && port <= last)
}

/** Returns the parts of `ranges` that are not in `removed`. */
export function withoutPorts(ranges: readonly PortRange[], removed: readonly PortRange[]): readonly PortRange[] {
  const gaps = removed.filter((gap) => ranges.some((range) => overlaps(range, gap)))
  return gaps.reduce(
    (left, gap) =>
      left.flatMap((range) => {
        if (!overlaps(range, gap)) return [range]
        const parts = [
          { first: range.first, last: gap.first - 1 },
          { first: gap.last + 1, last: range.last },
        ]
        return parts.filter(({ first, last }) => first <= last)
      }),
    ranges,
  )
}

/** Returns the union as sorted ranges that neither overlap nor touch. */
export function mergePorts(ranges: readonly PortRange[]): PortRange[] {
  const merged: PortRange[] = []
  for (const range of ranges.toSorted((a, b) => a.first - b.first)) {
    const previous = merged.at(-1)
    if (previous === undefined || range.first > previous.last + 1) merged.push(range)
    else merged[merged.length - 1] = { first: previous.first, last: Math.max(previous.last, range.last) }
  }
  return merged
}

export function eachPort(ranges: readonly PortRange[]): number[] {
  return ranges.flatMap(({ first, last }) => Array.from({ length: last - first + 1 }, (_, i) => first + i))
}
