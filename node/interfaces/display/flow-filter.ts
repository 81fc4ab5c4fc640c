/**
 * Translates a service's name into the parameters of a flow search, which takes one address and one port. This module
 * does no I/O and also runs in the browser.
 */
import type { ServiceSettingsJson } from '../../base/schema/control-api.ts'
import { someOf } from '../../base/format.ts'

export type FlowFilter = { service: string; protocol: string } | { remedy: string }

/** Returns undefined if no service has this name, and a remedy if no single search finds exactly its flows. */
export function flowFilterOf(name: string, services: readonly ServiceSettingsJson[] = []): FlowFilter | undefined {
  const named = services.find(({ service }) => service === name)
  if (named === undefined) return undefined
  const { protocol, ports, vips = [''] } = named
  const addresses = vips.map((vip) => (vip.includes(':') ? `[${vip}]` : vip))
  const frontends = addresses.flatMap((address) => ports.map((port) => `${address}:${port.split('-')[0]}`))
  if (frontends.length === 1 && !ports[0]!.includes('-')) return { service: frontends[0]!, protocol }
  const sharesVip = (other: ServiceSettingsJson): boolean =>
    other !== named && other.protocol === protocol && (other.vips?.includes(vips[0]!) ?? true)
  if (named.vips?.length === 1 && !services.some(sharesVip)) return { service: addresses[0]!, protocol }
  return { remedy: `use one of its addresses and ports: ${someOf(frontends)}` }
}
