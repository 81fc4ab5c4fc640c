/** The defaults of the service keys that restrict which nodes serve (docs/primary.md). */

interface GateKeys {
  readonly protocol: 'tcp' | 'udp'
  readonly mode?: 'single-primary' | 'active-passive' | undefined
  readonly backups?: readonly string[] | undefined
  readonly failClosed?: boolean | undefined
  readonly onMarkedDown?: 'shutdown-sessions' | 'keep-sessions' | undefined
  readonly targetPort?: number | undefined
  readonly transition?: { readonly hasGate: boolean }
}

export function failsClosed({ failClosed, mode }: GateKeys): boolean {
  return failClosed ?? mode === 'single-primary'
}

export function shutsDownSessions({ onMarkedDown, mode, protocol }: GateKeys): boolean {
  return onMarkedDown === undefined ? mode !== undefined && protocol === 'tcp' : onMarkedDown === 'shutdown-sessions'
}

/**
 * Whether the gate is open whatever the check says, but only while a daemon renews it. Peers replace an active node
 * that has no daemon, and it would stay a second writer.
 */
export function needsDaemon(service: GateKeys): boolean {
  return service.mode === 'active-passive' && !failsClosed(service)
}

/** The least time for which a gate stays open, so that a stall of the daemon refuses no client. */
const LEASE_MS_MIN = 2_000

/** Returns the time for which a renewal keeps a gate open. */
export function gateLeaseMs({ exits }: { exits: { restartLeaseMs: number } }): number {
  return Math.max(LEASE_MS_MIN, exits.restartLeaseMs)
}

/** Whether a node may serve only if its kernel enforces the service's settings. */
export function needsEnforcement(service: GateKeys): boolean {
  return failsClosed(service) || service.targetPort !== undefined
}

/** Whether a service uses any of these keys. It is then checked at the node IP, and local clients are placed too. */
export function hasGate(service: GateKeys): boolean {
  return (
    needsEnforcement(service) ||
    shutsDownSessions(service) ||
    service.mode !== undefined ||
    service.backups !== undefined ||
    service.transition?.hasGate === true
  )
}
