/**
 * Parses the parameters of `dpr flows` and `dpr trace`. Used by the control API, and by the CLI to report typos
 * immediately. Imports nothing from the datapath's native code.
 */
import { ipNumber } from '../../../system/ip/ip-text.ts'
import { NodeError } from '../../base/errors.ts'
import {
  formatIp,
  formatIpBlock,
  ipBlockOf,
  isUnicast,
  mappedIpv4,
  parseIp,
  specialIpv6,
  type Ip,
  type IpBlock,
} from '../../base/config/ip.ts'
import { nearest } from '../../base/config/did-you-mean.ts'
import { FLOW_STATES } from '../../base/format.ts'
import type { QueryParams } from '../../host/servers.ts'

export const SORT_KEYS = ['client', 'service', 'state', 'to', 'seen', 'age'] as const
export type SortKey = (typeof SORT_KEYS)[number]
export const FLOWS_DEFAULT = 100
/** Maximum length of a sorted listing, which is held in memory. */
export const SORTED_MAX = 10_000
/** Maximum length of a listing: the maximum flow table size. */
export const FLOWS_MAX = 2 ** 24
export const FOLLOW_SECONDS_DEFAULT = 60
export const FOLLOW_SECONDS_MAX = 3_600

export interface FlowEnd {
  address: number
  port: number
  /** The full address as text, for IPv6. */
  ipv6?: string
}

export interface FlowsRequest {
  protocol?: 6 | 17
  client?: IpBlock<number>
  /** IPv6 client prefix, without host bits. */
  clientIpv6?: { address: string; prefixLength: number }
  clientPort?: number
  vip?: number
  servicePort?: number
  states?: (typeof FLOW_STATES)[number][]
  /** Name or id of the backend node, or `here`. */
  to?: string
  sort?: SortKey
  isReversed: boolean
  /** Maximum number of flows to list; 0 only counts them. */
  limit: number
}

export interface TraceRequest {
  protocol: 6 | 17
  /** Without a port, the trace is that of the client's next new flow. */
  client: Omit<FlowEnd, 'port'> & { port?: number }
  published: FlowEnd
}

export const FLOWS_PARAMS = [
  'protocol',
  'client',
  'service',
  'state',
  'to',
  'sort',
  'reverse',
  'limit',
  'count',
] as const
export const TRACE_PARAMS = ['client', 'published', 'protocol'] as const

/**
 * Parses the parameters of `dpr flows`.
 * @param naming formats a parameter name for error messages, for example as `--client`
 * @throws NodeError E_USAGE with the parameter, its value and a fix; `traceRequest` does the same
 */
export function flowsRequest(params: QueryParams, naming = (name: string): string => name): FlowsRequest {
  const read = new Reader(params, FLOWS_PARAMS, naming)
  const isCount = read.flag('count')
  const sort = read.oneOf('sort', SORT_KEYS)
  const limit = isCount ? 0 : (read.number('limit', 1, FLOWS_MAX) ?? FLOWS_DEFAULT)
  if (sort !== undefined && limit > SORTED_MAX) {
    throw read.wrong('limit', `at most ${SORTED_MAX} with ${naming('sort')}`)
  }
  const states = read.text('state')?.split(',')
  for (const state of states ?? []) read.check('state', state, FLOW_STATES)
  const service = read.service()
  const protocol = read.protocol() ?? service.protocol
  if (service.protocol !== undefined && protocol !== service.protocol) {
    throw read.wrong('service', `a service whose protocol matches ${naming('protocol')}`)
  }
  const to = read.text('to')
  return {
    ...(protocol !== undefined && { protocol }),
    ...read.block(),
    ...(service.address !== undefined && { vip: service.address }),
    ...(service.port !== undefined && { servicePort: service.port }),
    ...(states !== undefined && { states: states as (typeof FLOW_STATES)[number][] }),
    ...(to !== undefined && { to }),
    ...(sort !== undefined && { sort }),
    isReversed: read.flag('reverse'),
    limit,
  }
}

export function traceRequest(params: QueryParams, naming = (name: string): string => name): TraceRequest {
  const read = new Reader(params, TRACE_PARAMS, naming)
  const client = read.endpoint('client', 'an address with an optional port, such as 10.9.0.9 or [2001:db8::9]:40000')
  const service = 'an address and a port, such as 10.1.0.101:80 or [2001:db8::101]:80'
  const { port, ...address } = read.endpoint('published', service)
  if (port === undefined) throw read.withoutPort('published', service)
  const published = { ...address, port }
  if ((client.ipv6 === undefined) !== (published.ipv6 === undefined)) {
    throw read.wrong(
      'published',
      `an ${client.ipv6 === undefined ? 'IPv4' : 'IPv6'} address, to match the client address`,
    )
  }
  return { client, published, protocol: read.protocol() ?? 6 }
}

/** @throws NodeError E_USAGE unless the request names one flow */
export function checkFollowable({ client }: TraceRequest): void {
  if (client.port !== undefined) return
  const remedy = 'add the port, which dpr flows --client shows, or trace without following'
  throw new NodeError('E_USAGE', "following a flow needs the client's port", { remedy })
}

/** Parses how long to follow a flow, in seconds. */
export function followSeconds(text: string, naming = (name: string): string => name): number {
  return new Reader({ follow: text }, ['follow'], naming).number('follow', 1, FOLLOW_SECONDS_MAX)!
}

/** Encodes parameters as a query string for the control API. */
export function queryOf(params: QueryParams): string {
  const given = Object.entries(params).filter((pair): pair is [string, string] => pair[1] !== undefined)
  return new URLSearchParams(given).toString()
}

class Reader {
  readonly #params: QueryParams
  readonly #naming: (name: string) => string

  constructor(params: QueryParams, known: readonly string[], naming: (name: string) => string) {
    this.#params = params
    this.#naming = naming
    const unknown = Object.keys(params).find((name) => !known.includes(name))
    if (unknown === undefined) return
    const guess = nearest(unknown, known)
    const remedy = guess === undefined ? `use one of ${known.join(', ')}` : `did you mean ${guess}?`
    throw new NodeError('E_USAGE', `unknown parameter ${naming(unknown)}`, { remedy })
  }

  text(name: string): string | undefined {
    const text = this.#params[name]
    if (text === '') throw this.wrong(name, 'a non-empty value')
    return text
  }

  flag(name: string): boolean {
    const text = this.text(name)
    if (text !== undefined && text !== 'true' && text !== 'false') throw this.wrong(name, 'true or false')
    return text === 'true'
  }

  number(name: string, least: number, most: number): number | undefined {
    const text = this.text(name)
    if (text === undefined) return undefined
    const value = /^\d{1,9}$/u.test(text) ? Number(text) : NaN
    if (!(value >= least && value <= most)) throw this.wrong(name, `an integer from ${least} to ${most}`)
    return value
  }

  oneOf<Name extends string>(name: string, names: readonly Name[]): Name | undefined {
    const text = this.text(name)
    return text === undefined ? undefined : this.check(name, text, names)
  }

  check<Name extends string>(name: string, text: string, names: readonly Name[]): Name {
    const known = names.find((each) => each === text)
    if (known !== undefined) return known
    const guess = nearest(text, names)
    throw this.#wrong(name, text, guess === undefined ? `use one of ${names.join(', ')}` : `did you mean ${guess}?`)
  }

  protocol(): 6 | 17 | undefined {
    const name = this.oneOf('protocol', ['tcp', 'udp'])
    return name === undefined ? undefined : name === 'tcp' ? 6 : 17
  }

  /** Parses the client filter: ADDRESS[/PREFIX][:PORT]. */
  block(): Pick<FlowsRequest, 'client' | 'clientPort' | 'clientIpv6'> {
    const text = this.text('client')
    if (text === undefined) return {}
    const { address, prefix, port } = this.#parts('client', text)
    if (address === undefined) {
      throw this.wrong('client', 'an address such as 10.9.0.9, 10.9.0.0/16, 10.9.0.9:40000 or [2001:db8::9]:40000')
    }
    const bits = typeof address === 'number' ? 32 : 128
    const prefixLength = prefix === undefined ? bits : Number(prefix)
    if (prefixLength > bits) throw this.wrong('client', `a prefix length from 0 to ${bits}`)
    const block = ipBlockOf(address, prefixLength)
    if (block.base !== address) throw this.#wrong('client', text, `did you mean ${formatIpBlock(block)}?`)
    return {
      ...(typeof address === 'number'
        ? { client: { base: address, prefixLength } }
        : { clientIpv6: { address: formatIp(address), prefixLength } }),
      ...(port !== undefined && { clientPort: this.#port('client', port) }),
    }
  }

  /** Parses the service filter: tcp/PORT, udp/PORT, ADDRESS, :PORT or ADDRESS:PORT. */
  service(): { protocol?: 6 | 17; address?: number; port?: number } {
    const text = this.text('service')
    if (text === undefined) return {}
    const [, protocol, servicePort] = /^(tcp|udp)\/(\d+)$/u.exec(text) ?? []
    if (servicePort !== undefined) {
      return { protocol: protocol === 'tcp' ? 6 : 17, port: this.#port('service', servicePort) }
    }
    const { address, prefix, port } = this.#parts('service', text)
    if (prefix !== undefined || (address === undefined && port === undefined)) {
      throw this.wrong('service', 'a service such as tcp/80, 10.1.0.101, 10.1.0.101:80, [2001:db8::101]:80 or :80')
    }
    return {
      ...(address !== undefined && { address: ipNumber(formatIp(address)) }),
      ...(port !== undefined && { port: this.#port('service', port) }),
    }
  }

  /** Parses ADDRESS[:PORT]. @param right describes a valid value */
  endpoint(name: string, right: string): TraceRequest['client'] {
    const text = this.text(name)
    if (text === undefined) {
      throw new NodeError('E_USAGE', `${this.#naming(name)} is missing`, { remedy: `specify ${right}` })
    }
    const { address, prefix, port } = this.#parts(name, text)
    if (address === undefined || prefix !== undefined) throw this.wrong(name, right)
    if (typeof address === 'number' ? !isUnicast(address) : specialIpv6(address) !== undefined) {
      throw this.wrong(name, 'a unicast address')
    }
    const ipv6 = typeof address === 'bigint' ? formatIp(address) : undefined
    return {
      address: ipNumber(ipv6 ?? formatIp(address)),
      ...(port !== undefined && { port: this.#port(name, port) }),
      ...(ipv6 !== undefined && { ipv6 }),
    }
  }

  withoutPort(name: string, right: string): NodeError {
    const text = this.#params[name]!
    const meant = withBrackets(text)
    return meant === undefined
      ? this.wrong(name, right)
      : this.#wrong(name, text, `put the address in brackets: ${meant}`)
  }

  /**
   * Splits `10.9.0.0/16:80`, `[2001:db8::]/32:80` or `2001:db8::/32` into address, prefix and port. Each part is
   * optional.
   */
  #parts(name: string, text: string): { address?: Ip; prefix?: string; port?: string } {
    const bare = /^(?<address>[\da-f.]*:[\da-f]*:[\da-f:.]*)(?:\/(?<prefix>\d+))?$/iu
    const whole = /^(?:\[(?<ipv6>[^\]]+)\]|(?<address>[\d.]+))?(?:\/(?<prefix>\d+))?(?::(?<port>\d+))?$/u
    const found = (bare.exec(text) ?? whole.exec(text))?.groups ?? {}
    const { ipv6, address = ipv6, prefix, port } = found
    const ip = address === undefined ? undefined : parseIp(address)
    if (address !== undefined && ip === undefined) {
      if (withBrackets(text) !== undefined) throw this.withoutPort(name, 'an address')
      return {}
    }
    // Dual-stack servers log IPv4 clients as IPv4-mapped IPv6 addresses.
    const ipv4 = typeof ip === 'bigint' && prefix === undefined ? mappedIpv4(ip) : undefined
    return { ...(ip !== undefined && { address: ipv4 ?? ip }), ...(prefix && { prefix }), ...(port && { port }) }
  }

  wrong(name: string, right: string): NodeError {
    return this.#wrong(name, this.#params[name]!, `use ${right}`)
  }

  #port(name: string, text: string): number {
    const port = text.length > 5 ? NaN : Number(text)
    if (!(port <= 65_535)) throw this.wrong(name, 'a port from 0 to 65535')
    return port
  }

  #wrong(name: string, value: string, remedy: string): NodeError {
    return new NodeError('E_USAGE', `${this.#naming(name)} is ${JSON.stringify(value)}`, { remedy })
  }
}

/** If the text looks like an IPv6 address and port without brackets, returns it with brackets. */
function withBrackets(text: string): string | undefined {
  const [, address = '', port = ''] = /^(.*):(\d+)$/u.exec(text) ?? []
  return typeof parseIp(address) === 'bigint' ? `[${address}]:${port}` : undefined
}
