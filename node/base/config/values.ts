/**
 * Schemas for configuration value types. Each type has two texts: a description of the accepted values for the manual,
 * and a suggested fix for error messages.
 */
import { z } from 'zod'
import { escapeInvisible } from '../text.ts'
import {
  canonicalIp,
  formatIp,
  formatIpBlock,
  ipBlockOf,
  isUnicast,
  mappedIpv4,
  parseIp,
  parseIpPrefix,
  parseIpv4Address,
  parseIpv4Block,
  specialIpv6,
  type Ip,
} from './ip.ts'
import { formatPortRange, parsePortRange } from './ports.ts'
import { asMapping, guessService, PORT_MAX, remedyForService } from './service-syntax.ts'
import { LABEL_KEY, LABEL_VALUE, LABELS_MAX, NODE_NAME } from '../../../gossip/checks.ts'
import { endpointText } from '../../../gossip/endpoint.ts'

/** Interface name. The kernel's IFNAMSIZ is 16, including the terminating NUL. */
const INTERFACE_NAME = /^(?!\.{1,2}$)[^\s/:]{1,15}$/u
const WIREGUARD_DEVICE = /^[A-Za-z0-9_][A-Za-z0-9_-]{0,11}$/u
const SEGMENT_NAME = /^[\x21-\x7e]{1,64}$/u
const ABSOLUTE_PATH = /^\/[^\0]*$/u
const JSON_KEY = /^[^\s.]{1,64}(?:\.[^\s.]{1,64}){0,7}$/u
const HTTP_PATH = /^\/[\x21-\x7e]{0,1023}$/u
const HOST_NAME = /^[A-Za-z0-9](?:[A-Za-z0-9.-]{0,251}[A-Za-z0-9])?(?::[1-9]\d{0,4})?$/u
/** ASCII domain name: at least one label, at most 253 characters, and not an IP address. */
const DOMAIN_NAME =
  /^(?!(?:.*\.)?\d+$)(?=.{1,253}$)(?:[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?)(?:\.[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?)*$/u
/** Peer id of an Ed25519 key: 52 characters with a fixed prefix (libp2p peer id specification). */
const PEER_ID = /^12D3KooW[1-9A-HJ-NP-Za-km-z]{44}$/u
/**
 * Maximum length of the runtime directory. A Unix socket path has 107 bytes (unix(7)), and `/control.sock` takes 13.
 */
const RUNTIME_DIRECTORY_BYTES_MAX = 94
/** Maximum number of TUN workers. Must match `WORKERS_MAX` in datapath/kernel/queue.ts. */
export const WORKERS_MAX = 64

function text(accepted: string, right: string, test: (value: string) => boolean) {
  return z.string({ error: right }).refine(test, { error: right }).describe(accepted)
}

/**
 * ASCII-only text. The error shows the first non-ASCII character, because "use printable characters" alone would not
 * explain why ü is rejected.
 */
export function ascii(accepted: string, right: string, test: (value: string) => boolean) {
  const error = ({ input }: { input?: unknown }): string => {
    const foreign = typeof input === 'string' ? /\P{ASCII}/u.exec(input.normalize())?.[0] : undefined
    return foreign === undefined ? right : `${right} (ASCII only, so not ${escapeInvisible(foreign)})`
  }
  return z.string({ error: right }).refine(test, { error }).describe(accepted)
}

/** IPv4 address of a host. For a valid IPv6 address, the error says that the address family is wrong. */
function ipv4Text(accepted: string, right: string, test: (value: string) => boolean) {
  const error = ({ input }: { input?: unknown }): string => {
    const address = typeof input === 'string' ? input.replace(/^\[([^\]]+)\](?::\d+)?$/u, '$1') : ''
    return typeof parseIp(address) === 'bigint' ? `${right} (this key does not accept IPv6)` : right
  }
  return z.string({ error }).refine(test, { error }).describe(accepted)
}

export function oneOf<const Names extends readonly string[]>(names: Names) {
  return z
    .enum(names, { error: `use one of ${names.join(', ')}` })
    .describe(names.map((name) => `\`${name}\``).join(', '))
}

export function integer(min: number, max: number) {
  const error = `use an integer from ${min} to ${max}`
  return z.int({ error }).min(min, { error }).max(max, { error }).describe(`${min} to ${max}`)
}

export function real(min: number, max: number) {
  const error = `use a number from ${min} to ${max}`
  return z.number({ error }).min(min, { error }).max(max, { error }).describe(`${min} to ${max}`)
}

export function positive(max: number) {
  const error = `use a number above 0 and at most ${max}`
  return z.number({ error }).gt(0, { error }).max(max, { error }).describe(`above 0, at most ${max}`)
}

/** @param example sample list to show in the error message */
export function list<Item extends z.ZodType>(accepted: string, item: Item, example: string) {
  return z.array(item, { error: `use a list: ${example}` }).describe(accepted)
}

export function section<Shape extends z.core.$ZodLooseShape>(shape: Shape) {
  return z.strictObject(shape, { error: `use a mapping with the keys ${Object.keys(shape).join(', ')}` })
}

/** A service entry. If the user wrote it in command-line syntax, the error shows the file syntax. */
export function service<Shape extends z.core.$ZodLooseShape>(shape: Shape) {
  const right = 'use a mapping such as { protocol: tcp, port: 80 }'
  return z.strictObject(shape, { error: ({ input }) => remedyForService(input, asMapping) ?? right })
}

const PROTOCOLS = ['tcp', 'udp'] as const
const protocolError = ({ input }: { input?: unknown }): string => {
  const meant = guessService(input)?.protocol
  return meant === undefined ? `use one of ${PROTOCOLS.join(', ')}` : `write ${meant}`
}
export const protocol = z
  .enum(PROTOCOLS, { error: protocolError })
  .describe(PROTOCOLS.map((name) => `\`${name}\``).join(', '))

const portRight = `use an integer from 1 to ${PORT_MAX}`
const portError = ({ input }: { input?: unknown }): string => {
  const meant = typeof input === 'string' && !/^\d+$/u.test(input) ? guessService(input) : undefined
  if (meant === undefined) return portRight
  return meant.last === undefined ? `write ${meant.port}` : `write ports: [${meant.port}-${meant.last}]`
}
export const servicePort = z
  .int({ error: portError })
  .min(1, { error: portError })
  .max(PORT_MAX, { error: portError })
  .describe(`1 to ${PORT_MAX}`)

const RANGE_RIGHT = `use a port from 1 to ${PORT_MAX}, or a range from low to high such as 30000-30100`
export const portRange = z
  .union([z.number(), z.string()], { error: RANGE_RIGHT })
  .refine((written) => parsePortRange(written) !== undefined, { error: RANGE_RIGHT })
  .overwrite((written) => {
    const range = parsePortRange(written)
    return range === undefined ? written : range.first === range.last ? range.first : formatPortRange(range)
  })

export const serviceName = ascii(
  '1 to 63 letters, digits, `.`, `_`, `-`',
  'use 1 to 63 letters, digits, dots, underscores and dashes, starting with a letter or digit',
  (value) => NODE_NAME.test(value),
)

const LABEL_RIGHT = 'use 1 to 63 letters, digits, dots, underscores and dashes'
export const labels = z
  .record(z.string().regex(LABEL_KEY), z.string({ error: LABEL_RIGHT }).regex(LABEL_VALUE, { error: LABEL_RIGHT }), {
    error: ({ code }) =>
      code === 'invalid_key' ? `${LABEL_RIGHT} in the label's key` : 'use a mapping: { role: mail }',
  })
  .refine((all) => Object.keys(all).length <= LABELS_MAX, { error: `use at most ${LABELS_MAX} labels` })
  .describe(`mapping of at most ${LABELS_MAX} labels`)

export const selector = ascii(
  'node name or label',
  'use a node name such as web1, or a label such as role=mail',
  (text) => {
    const [key, value, ...rest] = text.split('=') as [string, ...string[]]
    return value === undefined
      ? NODE_NAME.test(key)
      : rest.length === 0 && LABEL_KEY.test(key) && LABEL_VALUE.test(value)
  },
)

export const flag = z.boolean({ error: 'use true or false' }).describe('`true`, `false`')

const workersRight = { error: `use auto or an integer from 1 to ${WORKERS_MAX}` }
export const workers = z
  .union(
    [z.literal('auto', workersRight), z.int(workersRight).min(1, workersRight).max(WORKERS_MAX, workersRight)],
    workersRight,
  )
  .describe(`1 to ${WORKERS_MAX}, \`auto\``)

export const unicast = ipv4Text('unicast IPv4 address', 'use a unicast IPv4 address such as 10.1.0.1', isUnicastText)
const VIP_REMEDY = 'use a unicast address such as 10.1.0.101 or 2001:db8::101'
const BLOCK_RIGHT = 'use an IPv4 block in CIDR form without host bits, such as 10.1.0.96/28'
const IPV6_BLOCK_RIGHT = 'use a block in CIDR form without host bits, such as 2001:db8:0:1::/64'

/** An IPv4 or IPv6 address or block. The value is normalized, so that different spellings compare equal. */
function ip(accepted: string, right: string, remedyFor: (text: string) => string | undefined) {
  const error = ({ input }: { input?: unknown }): string => {
    if (typeof input === 'string') return remedyFor(input) ?? right
    // YAML parses `[2001:db8::1]` as a list and `2001:db8::` as a mapping.
    const [item, ...others] = Array.isArray(input) ? (input as unknown[]) : []
    if (others.length === 0 && typeof item === 'string' && parseIp(item) !== undefined) {
      return `write it without brackets: ${canonicalIp(item)}`
    }
    const [key] = typeof input === 'object' && input !== null ? Object.keys(input) : []
    return key?.endsWith(':') === true ? `put it in quotes, since it ends in a colon: "${key}:"` : right
  }
  return z
    .string({ error })
    .refine((text) => remedyFor(text) === undefined, { error })
    .overwrite(canonicalIp)
    .describe(accepted)
}

export const vip = ip('unicast address', VIP_REMEDY, (text) => {
  const address = parseIp(text)
  if (typeof address === 'number') return isUnicast(address) ? undefined : VIP_REMEDY
  return address === undefined ? remedyForNone(text) : remedyForIpv6(address)
})

/** A node IP. */
export const host = ip('unicast address', 'use a unicast IPv4 address such as 10.1.0.1', (text) => {
  const address = parseIp(text)
  if (typeof address === 'bigint') return remedyForIpv6(address, HOST_IPV6_RIGHT)
  return address !== undefined && isUnicast(address) ? undefined : 'use a unicast IPv4 address such as 10.1.0.1'
})
const HOST_IPV6_RIGHT = 'use a global unicast IPv6 address such as 2001:db8::7, or an IPv4 address'

const UNICAST_IPV6_RIGHT = 'use a global unicast IPv6 address such as 2001:db8::7'

export const unicastIpv6 = ip('unicast IPv6 address', UNICAST_IPV6_RIGHT, (text) => {
  const address = parseIp(text)
  if (typeof address === 'number') return UNICAST_IPV6_RIGHT
  return address === undefined ? remedyForNone(text) : remedyForIpv6(address)
})

/**
 * Minimum IPv6 prefix length. No real network is larger than a /16. A prefix of at least 16 bits also never spans
 * several address types, such as unicast and multicast.
 */
const IPV6_PREFIX_MIN = 16

/**
 * A CIDR block in `publishedRanges`. 0.0.0.0/0 is rejected, because it would defeat the purpose of the ranges: to stop
 * a mistyped VIP from taking over another address, such as the gateway's.
 */
export const block = ip('CIDR block', BLOCK_RIGHT, (text) => {
  if (!text.includes(':')) return (parseIpv4Block(text)?.prefixLength ?? 0) > 0 ? undefined : BLOCK_RIGHT
  const bare = text.replace(/^\[([^\]]+)\]/u, '$1')
  const prefix = parseIpPrefix(bare)
  if (prefix !== undefined && bare !== text) return `write it without brackets: ${canonicalIp(bare)}`
  if (prefix === undefined)
    return parseIp(text) === undefined ? IPV6_BLOCK_RIGHT : `write ${text}/128 for one address, or /64 for a network`
  const { address, prefixLength } = prefix
  const range = ipBlockOf(address, prefixLength)
  if (prefixLength < IPV6_PREFIX_MIN) return `${IPV6_BLOCK_RIGHT}: this block is too wide to catch a mistyped VIP`
  if (range.base !== address) return `write it without host bits: ${formatIpBlock(range)}`
  return mappedIpv4(address as bigint) === undefined ? remedyForIpv6(address as bigint, IPV6_BLOCK_RIGHT) : BLOCK_RIGHT
})

const CLIENT_BLOCK_RIGHT = 'use an address or a CIDR block, such as 203.0.113.7, 198.51.100.0/24 or 2001:db8::/32'

/** Client addresses in an allow or deny list. A single address is normalized to a /32 or /128 block. */
export const clientBlock = ip('address or CIDR block', CLIENT_BLOCK_RIGHT, (text) => {
  const { address, prefixLength } = parseIpPrefix(asBlock(text)) ?? {}
  if (address === undefined || prefixLength === undefined) return CLIENT_BLOCK_RIGHT
  if (typeof address === 'bigint' && mappedIpv4(address) !== undefined) return 'write it as an IPv4 address or block'
  const range = ipBlockOf(address, prefixLength)
  return range.base === address ? undefined : `write it without host bits: ${formatIpBlock(range)}`
}).overwrite(asBlock)

function asBlock(text: string): string {
  return text.includes('/') ? text : `${text}/${text.includes(':') ? 128 : 32}`
}

function remedyForIpv6(address: bigint, right = VIP_REMEDY): string | undefined {
  const ipv4 = mappedIpv4(address)
  if (ipv4 !== undefined) return `write it as an IPv4 address: ${formatIp(ipv4)}`
  const name = specialIpv6(address)
  return name === undefined ? undefined : `${right}: this address is ${name}, so clients cannot reach it`
}

/** Suggests a fix for text that is not a valid address but may contain one. */
function remedyForNone(text: string): string {
  const [, inBrackets, port] = /^\[([^\]]+)\](:\d+)?$/u.exec(text) ?? []
  const [address, rest = ''] = (inBrackets ?? text).split(/(?=[%/])/u)
  const found = parseIp(address!)
  if (found === undefined) return VIP_REMEDY
  const other = typeof found === 'bigint' ? remedyForIpv6(found) : undefined
  if (other !== undefined) return other
  let without = 'a prefix length'
  if (port !== undefined) without = 'a port (ports belong in services)'
  else if (inBrackets !== undefined) without = 'brackets'
  else if (rest.startsWith('%')) without = 'a zone'
  return `write it without ${without}: ${formatIp(found)}`
}

const seedError = ({ input }: { input?: unknown }): string => {
  const isIpv6 = typeof input === 'string' && /:.*:/u.test(input)
  const [bare, withPort] = isIpv6 ? ['2001:db8::2', '[2001:db8::2]:7600'] : ['10.1.0.2', '10.1.0.2:7600']
  return `use the address or host name of another node, such as ${bare} or "${withPort}"`
}
export const seed = z
  .string({ error: seedError })
  .refine((value) => seedAt(value, 1) !== undefined, { error: seedError })
  .describe('`HOST` or `HOST:PORT`')

/**
 * Adds the default port to a seed that has none. Nodes usually share the same gossip port.
 * @param seed a value that the `seed` schema accepts
 */
export function withPort(seed: string, port: number): string {
  return seedAt(seed, port)!
}

function seedAt(value: string, usual: number): string | undefined {
  const named = splitNamedEndpoint(value)
  if (named !== undefined) return `${named.name}:${named.port ?? usual}`
  const { ip, port = usual } = splitEndpoint(value) ?? {}
  const isRight = typeof ip === 'bigint' ? remedyForIpv6(ip) === undefined : ip !== undefined && isUnicast(ip)
  return isRight ? endpointText({ address: formatIp(ip!), port }) : undefined
}

/** Parses `node2.example.org` or `node2.example.org:7600`. Returns undefined for anything else, such as an IP address. */
export function splitNamedEndpoint(text: string): { name: string; port?: number } | undefined {
  const [, host = '', digits] = /^([^:]+)(?::([1-9]\d{0,4}))?$/u.exec(text) ?? []
  const name = canonicalName(host)
  // A mistyped IPv4 address, such as 10.1.0.2o, is not a host name.
  if (!DOMAIN_NAME.test(name) || /^(?:\d+\.){2,3}\d\w*$/u.test(name) || Number(digits) > 65_535) return undefined
  return { name, ...(digits !== undefined && { port: Number(digits) }) }
}

const listenError = ({ input }: { input?: unknown }): string => {
  const isIpv6 = typeof input === 'string' && /:.*:/u.test(input)
  return `use ADDRESS:PORT of this host, such as "${isIpv6 ? '[::1]' : '127.0.0.1'}:9600"`
}
/** Listen address: a unicast, loopback or wildcard address with a port. */
export const listen = z
  .string({ error: listenError })
  .refine(
    (value) => {
      const { ip, port } = splitEndpoint(value) ?? {}
      if (ip === undefined || port === undefined) return false
      if (typeof ip === 'bigint') return ip <= 1n || remedyForIpv6(ip) === undefined
      return isUnicast(ip) || ip === 0 || ip >>> 24 === 127
    },
    { error: listenError },
  )
  .overwrite((value) => {
    const { ip, port } = splitEndpoint(value) ?? {}
    return ip === undefined || port === undefined ? value : endpointText({ address: formatIp(ip), port })
  })
  .describe('`ADDRESS:PORT`')

/** Parses `10.1.0.2`, `10.1.0.2:7600`, `2001:db8::2` or `[2001:db8::2]:7600`. Returns undefined for anything else. */
export function splitEndpoint(text: string): { ip: Ip; port?: number } | undefined {
  const [, inBrackets, ipv4, digits] = /^(?:\[([^\]]+)\]|([\d.]+))(?::([1-9]\d{0,4}))?$/u.exec(text) ?? []
  const ip = parseIp(inBrackets ?? ipv4 ?? text)
  const port = digits === undefined ? undefined : Number(digits)
  if (ip === undefined || (port ?? 0) > 65_535 || (inBrackets !== undefined && typeof ip === 'number')) return undefined
  return { ip, ...(port !== undefined && { port }) }
}

export const url = text('http or https URL', 'use a URL such as http://127.0.0.1:8080/load', isHttpUrl)

export const nodeName = ascii(
  '1 to 63 letters, digits, `.`, `-`, `_`',
  'use 1 to 63 letters, digits, dots, dashes and underscores',
  (value) => NODE_NAME.test(value),
)
export const peerId = text(
  'node id',
  'use a node id as shown by dpr peers --json: 52 characters that start with 12D3KooW',
  (value) => PEER_ID.test(value),
)
export const OPERATOR_KEY_PREFIX = 'ed25519:'
export const operatorKey = text(
  'public operator key',
  `use a public key as dpr config keygen prints it: ${OPERATOR_KEY_PREFIX} and 43 more characters`,
  (value) => /^ed25519:[\w-]{43}$/u.test(value),
)
export const segmentNameValue = ascii(
  'up to 64 printable characters',
  'use 1 to 64 printable characters without spaces',
  (value) => SEGMENT_NAME.test(value),
)
export const interfaceName = text(
  'interface name',
  'use the name of a network interface, 1 to 15 characters',
  (value) => INTERFACE_NAME.test(value),
)
export const wireguardDevice = ascii(
  '1 to 12 letters, digits, `-`, `_`',
  'use 1 to 12 letters, digits, dashes and underscores: DPR appends -in to name the ingress device',
  (value) => WIREGUARD_DEVICE.test(value),
)

export const path = text('absolute path', 'use an absolute path', (value) => ABSOLUTE_PATH.test(value))
export const runtimePath = text(
  `absolute path, at most ${RUNTIME_DIRECTORY_BYTES_MAX} bytes`,
  `use an absolute path of at most ${RUNTIME_DIRECTORY_BYTES_MAX} bytes, because Unix socket paths are limited`,
  (value) => ABSOLUTE_PATH.test(value) && Buffer.byteLength(value) <= RUNTIME_DIRECTORY_BYTES_MAX,
)
export const httpPath = ascii(
  'path that starts with `/`',
  'use a path that starts with / and has only printable characters and no spaces',
  (value) => HTTP_PATH.test(value),
)

/** Maximum size of a UDP check's request and expected response. The request then fits into one Ethernet frame. */
const PAYLOAD_BYTES_MAX = 1_400
export const payloadText = text(
  `text of 1 to ${PAYLOAD_BYTES_MAX} bytes`,
  `use text of 1 to ${PAYLOAD_BYTES_MAX} bytes in double quotes, such as "PING\\r\\n"`,
  (value) => value !== '' && Buffer.byteLength(value) <= PAYLOAD_BYTES_MAX,
)
export const payloadHex = text(
  `1 to ${PAYLOAD_BYTES_MAX} bytes in hex`,
  `use 1 to ${PAYLOAD_BYTES_MAX} pairs of hex digits without 0x, such as "00 ff 1a"`,
  (value) => /^\s*(?:[\da-f]{2}\s*)+$/iu.test(value) && value.replaceAll(/\s/gu, '').length <= 2 * PAYLOAD_BYTES_MAX,
)
/** Path of a program. Whitespace is rejected, because it almost always means that the user wrote a command line. */
export const command = text(
  'absolute path without spaces',
  'use the absolute path of a program, without spaces, and list its arguments in args',
  (value) => ABSOLUTE_PATH.test(value) && !/\s/u.test(value),
)
const ARGUMENT_BYTES_MAX = 4_096
export const argument = text(
  'text',
  `use text of at most ${ARGUMENT_BYTES_MAX} bytes without NUL`,
  (value) => !value.includes('\0') && Buffer.byteLength(value) <= ARGUMENT_BYTES_MAX,
)

export const hostName = ascii('host name, with or without port', 'use a host name, with or without a port', (value) =>
  HOST_NAME.test(value),
)
/** Domain name, normalized to lower case without a trailing dot so that different spellings compare equal. */
export const domainName = ascii('domain name', 'use a fully qualified domain name such as www.example.org', (value) =>
  DOMAIN_NAME.test(canonicalName(value)),
).overwrite(canonicalName)
/** Name of a DNS record. The first label may be a wildcard. */
export const recordName = ascii(
  'domain name',
  'use a fully qualified domain name such as www.example.org, or "*.example.org" in quotes',
  (value) => DOMAIN_NAME.test(canonicalName(value).replace(/^\*\./u, 'x.')),
).overwrite(canonicalName)
export const qualifiedName = ascii(
  'name, with or without a domain prefix',
  'use a name such as dpr or example.org/dpr',
  (value) => /^(?:[a-z\d.-]{1,253}\/)?[\w.-]{1,63}$/u.test(value),
)
export const zoneId = text('zone id', "use the zone id from the provider's dashboard", (value) =>
  /^\w{1,32}$/u.test(value),
)
/** Credentials are sent to this URL, so it must use TLS unless it is on this host. */
export const apiUrl = text('https URL', 'use an https URL; http is allowed only for 127.0.0.1', (value) => {
  return isHttpUrl(value) && (new URL(value).protocol === 'https:' || new URL(value).hostname === '127.0.0.1')
})
const DNS_PORT = 53
export const nameServer = text(
  '`ADDRESS` or `ADDRESS:PORT`',
  'use the address of the zone\'s primary DNS server, such as 10.1.0.53, "10.1.0.53:5353" or "[2001:db8::53]:5353"',
  (value) => parseNameServer(value) !== undefined,
)
export const jsonKey = text('dot-separated field names', 'use field names separated by dots', (value) =>
  JSON_KEY.test(value),
)

function canonicalName(value: string): string {
  return value.toLowerCase().replace(/\.$/u, '')
}

/** Parses a `names.server` value. Returns undefined if it is invalid. */
export function parseNameServer(text: string): { address: string; port: number } | undefined {
  const { ip, port = DNS_PORT } = splitEndpoint(text) ?? {}
  if (ip === undefined) return undefined
  const isHost =
    typeof ip === 'number'
      ? isUnicast(ip) || ip >>> 24 === 127
      : (ip === 1n || specialIpv6(ip) === undefined) && mappedIpv4(ip) === undefined
  return isHost ? { address: formatIp(ip), port } : undefined
}

function isUnicastText(value: string): boolean {
  const address = parseIpv4Address(value)
  return address !== undefined && isUnicast(address)
}

function isHttpUrl(value: string): boolean {
  const parsed = URL.canParse(value) ? new URL(value) : undefined
  return (
    (parsed?.protocol === 'http:' || parsed?.protocol === 'https:') && parsed.username === '' && value.length <= 1_024
  )
}
