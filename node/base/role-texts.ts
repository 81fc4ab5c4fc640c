/**
 * Texts for the roles of nodes in a service: primary, active, standby and backup. This module does no I/O and also runs
 * in the browser.
 */
import type { ServiceStatusJson } from './schema/cluster-api.ts'
import type { ServiceJson, ServiceRole, ServiceSettingsJson } from './schema/control-api.ts'
import { UNKNOWN } from './conditions/table.ts'
import { someOf } from './format.ts'

/** Whether a node gets none of a service's connections by design, so that a failing check is no fault. */
export function isPassive({ role, health }: { role?: ServiceRole | undefined; health: string }): boolean {
  return (role === 'standby' || role === 'backup' || role === 'idle') && health !== 'refused'
}

/** Formats `primary: db2`, `active: db3 (backup)` or `no known primary`. Returns undefined for a service without roles. */
export function activeText(
  { mode, backups }: Pick<ServiceSettingsJson, 'mode' | 'backups'>,
  active: readonly { name: string; backup?: true }[],
  isUnknown = false,
): string | undefined {
  if (mode === undefined && backups === undefined) return undefined
  if (active.length === 0 && isUnknown) return `${mode === 'single-primary' ? 'primary' : 'active node'} ${UNKNOWN}`
  if (active.length === 0) return mode === 'single-primary' ? 'no known primary' : 'no active node'
  const names = someOf(active.map(({ name }) => name))
  return `${mode === 'single-primary' ? 'primary' : 'active'}: ${names}${active[0]!.backup ? ' (backup)' : ''}`
}

/** Returns the `activeText` of a service's status. */
export function activeTextOf(service: ServiceStatusJson): string | undefined {
  return activeText(
    service,
    service.nodes.filter(({ selected }) => selected),
    service.nodes.some(({ status }) => status === 'dead'),
  )
}

/** Formats a node's roles: `standby`, or with several services `primary for pg; standby for mail, redis`. */
export function nodeRolesText(services: readonly ServiceJson[]): string {
  const held = services.filter(({ role }) => role !== undefined && role !== 'idle')
  const groups = [...Map.groupBy(held, ({ role }) => role!)]
  if (groups.length === 1) return groups[0]![0]
  return groups.map(([role, some]) => `${role} for ${someOf(some.map(({ service }) => service))}`).join('; ')
}

export function splitBrainText(service: string, passing: readonly string[], primary: string): string {
  return (
    `split brain: ${someOf(passing)} pass the check of the single-primary service ${service}, and ${primary} gets ` +
    'the new connections. DPR follows the check and does no fencing: find the server with the current data and ' +
    'demote the others, or correct the check'
  )
}
