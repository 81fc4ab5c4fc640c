/** Decides which health check a service has: the written one, the one that its port implies, or none. Pure. */
import { WEB_PORTS, type PortRange } from './ports.ts'

const DNS_PORT = 53

/** The defaults that all check types share. */
export const CHECK_DEFAULTS = { intervalMs: 1_000, rise: 2, fall: 2 } as const

/** `check: none` */
export const NO_CHECK = Object.freeze({ type: 'none', ...CHECK_DEFAULTS } as const)

/** A `web` check requests the front page, which may be slower than a page for health checks. */
export function timeoutMsOf({ type, timeoutMs }: { type: string; timeoutMs?: number | undefined }): number {
  return timeoutMs ?? (type === 'web' ? 2_000 : 1_000)
}

/** Returns the check type that suits a server's port. */
export function impliedType(protocol: 'tcp' | 'udp', port: number): 'dns' | 'web' | 'tcp' | 'udp' {
  if (port === DNS_PORT) return 'dns'
  return protocol === 'tcp' && WEB_PORTS.has(port) ? 'web' : protocol
}

interface CheckedKeys<Check> {
  readonly protocol: 'tcp' | 'udp'
  readonly ports: readonly PortRange[]
  readonly targetPort?: number | undefined
  readonly check?: Check | undefined
  readonly hasBackends?: true
}

/**
 * Returns the check of a service. The result is never stored in the service, so that an implied check stays out of
 * hashes, documents and join grants. No check is implied for
 *
 *   - UDP other than DNS, because a server responds only to its own protocol,
 *   - a service that begins with a port range, because a server opens those ports on demand,
 *   - a Kubernetes Service, whose pods have readiness probes.
 */
export function checkOf<Check extends { readonly type: string }>(service: CheckedKeys<Check>): Check | undefined {
  const { protocol, ports, targetPort, check, hasBackends } = service
  if (check !== undefined) return check.type === 'none' ? undefined : check
  const { first, last } = ports[0]!
  const type = impliedType(protocol, targetPort ?? first)
  return type === 'udp' || first < last || hasBackends
    ? undefined
    : ({ type, ...CHECK_DEFAULTS } as { type: string } as Check)
}
