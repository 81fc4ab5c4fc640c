/**
 * Recognizes common misspellings of a service, such as `80/tcp`, `http` or `tcp/80-90`, and suggests the correct form.
 */

interface Service {
  protocol: string
  port: number
}

/** Well-known service names. */
const NAMED: ReadonlyMap<string, Service> = new Map([
  ['http', { protocol: 'tcp', port: 80 }],
  ['https', { protocol: 'tcp', port: 443 }],
  ['http3', { protocol: 'udp', port: 443 }],
  ['quic', { protocol: 'udp', port: 443 }],
  ['ssh', { protocol: 'tcp', port: 22 }],
  ['smtp', { protocol: 'tcp', port: 25 }],
  ['imap', { protocol: 'tcp', port: 143 }],
  ['imaps', { protocol: 'tcp', port: 993 }],
  ['dns', { protocol: 'udp', port: 53 }],
  ['mysql', { protocol: 'tcp', port: 3306 }],
  ['postgresql', { protocol: 'tcp', port: 5432 }],
])
export const PORT_MAX = 65_535

/** Formats a service in command-line syntax. */
export function formatService({ protocol, port }: Service): string {
  return `${protocol}/${port}`
}

/** Formats a service in configuration file syntax. */
export function asMapping({ protocol, port }: Service): string {
  return `{ protocol: ${protocol}, port: ${port} }`
}

/**
 * @param written the invalid service as the user wrote it
 * @returns the suggested fix; undefined if the intended service cannot be guessed
 */
export function remedyForService(written: unknown, as: (service: Service) => string): string | undefined {
  const { protocol, port, last } = guessService(written) ?? {}
  if (protocol === undefined || port === undefined) return undefined
  if (last === undefined) return `write ${as({ protocol, port })}`
  return `write { protocol: ${protocol}, ports: [${port}-${last}] } in the configuration file`
}

/** Guesses the intended service. `last` is the end of a port range. */
export function guessService(written: unknown): (Service & { last?: number }) | undefined {
  if (typeof written !== 'string' && typeof written !== 'number') return undefined
  const words = String(written)
    .toLowerCase()
    .split(/[\s/:]+/u)
    .filter((word) => word !== '')
  const protocols = words.filter((word) => word === 'tcp' || word === 'udp')
  const numbers = words.filter((word) => /^\d{1,5}(?:-\d{1,5})?$/u.test(word))
  const named = words.flatMap((word) => NAMED.get(word) ?? [])
  const isClear = protocols.length <= 1 && numbers.length <= 1 && named.length <= 1
  if (!isClear || protocols.length + numbers.length + named.length < words.length) return undefined
  const [port = named[0]?.port ?? 0, last] = (numbers[0]?.split('-') ?? []).map(Number)
  if (port < 1 || port > PORT_MAX || (last !== undefined && (last <= port || last > PORT_MAX))) return undefined
  return { protocol: protocols[0] ?? named[0]?.protocol ?? 'tcp', port, ...(last !== undefined && { last }) }
}
