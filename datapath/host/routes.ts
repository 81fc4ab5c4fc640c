/**
 * Signals to the operator's routing daemon that this host should announce an anycast VIP. Two signals are used, because
 * neither works for all routing daemons:
 *
 *     a kernel route    for BIRD. No traffic uses the route. It has its own protocol number, so that an export filter
 *                       can select it alone.
 *     the VIP on `lo`   for FRR, which prefers connected addresses to kernel routes. The host also accepts the VIP
 *                       while it is not on `lo` (anycast-device.ts).
 *
 * Both signals stay for `leaseSeconds` after the daemon exits, because the kernel keeps serving connections. The kernel
 * then removes the signals on its own. Addresses and IPv6 routes are simply given a lifetime. IPv4 routes cannot have
 * one, so they use a preferred source address that expires, and the kernel removes them together with that address.
 */
import { runBatch, type Commands } from '../../system/linux/command.ts'
import { listAddresses, listRoutes } from '../../system/linux/ip.ts'
import { ROUTE_PROTOCOL } from '../../system/linux/links.ts'
import { isIpv6Text } from '../../system/ip/ip-text.ts'
import type { HostContext } from './host-context.ts'
import { addressLine, loopbackAddresses, type AddressPlan } from './interfaces.ts'
import type { JournalEntries } from './journal.ts'
import type { HostPlan } from './plan.ts'

/** Route metric, high enough that any route meant for forwarding takes precedence. */
const ROUTE_METRIC = 4_000
/**
 * Preferred source address of the IPv4 anycast routes, configured on `lo`. No packet uses it; it exists so that the
 * routes disappear when it expires. It must not be on any other interface, or the kernel would keep the routes.
 */
export const LEASE_ADDRESS = '169.254.77.79'

type Routes = NonNullable<HostPlan['routes']>

/**
 * Adds a permanent route and `lo` address for each VIP that lacks them. Correct entries are left untouched, to avoid
 * triggering routing updates.
 */
export async function addRoutes(
  context: HostContext,
  { addresses }: Routes,
  device: string | undefined,
): Promise<void> {
  const journal = await context.journal()
  const added = addresses.filter((address) => !journal.entries.routes.includes(address))
  if (added.length > 0) {
    await journal.record((draft) => {
      draft.routes = [...draft.routes, ...added]
    })
  }
  const signs = await readRouteSignals(context.commands, addresses.some(isIpv6Text))
  const isPermanent = (address: string) => signs.routes.get(address) === true && signs.onLoopback.get(address) === true
  const missing = addresses.filter((address) => !isPermanent(address))
  await runBatch(context.commands, 'ip', routeLines(journal.entries, missing, device, undefined))
}

/** Existing routes and `lo` addresses by VIP. The value is true if the entry is permanent. */
interface RouteSignals {
  routes: ReadonlyMap<string, boolean>
  onLoopback: ReadonlyMap<string, boolean>
}

const OUR_ROUTES = ['proto', String(ROUTE_PROTOCOL)]

async function readRouteSignals(commands: Commands, hasIpv6: boolean): Promise<RouteSignals> {
  const ipv4 = await listRoutes(commands, 4, ...OUR_ROUTES)
  const ipv6 = hasIpv6 ? await listRoutes(commands, 6, ...OUR_ROUTES) : []
  const [lo] = await listAddresses(commands, 'dev', 'lo')
  const onLoopback = new Map(lo?.addr_info?.map(({ local = '', dynamic }) => [local, dynamic !== true]))
  const isLeasePermanent = onLoopback.get(LEASE_ADDRESS) === true
  const routes = new Map([
    ...ipv4.map(({ dst, prefsrc }) => [dst, isLeasePermanent && prefsrc === LEASE_ADDRESS] as const),
    ...ipv6.map(({ dst, expires }) => [dst, expires === undefined] as const),
  ])
  return { routes, onLoopback }
}

/** Removes the routes and `lo` addresses of anycast VIPs that are in the journal but not in the plan. */
export async function releaseRoutes(context: HostContext, plan: AddressPlan): Promise<void> {
  const journal = await context.journal()
  const { routes, addresses } = journal.entries
  const kept = plan.routes?.addresses ?? []
  const stale = routes.filter((address) => !kept.includes(address))
  if (stale.length === 0) return
  const staying = loopbackAddresses(plan)
  const hidden = stale.filter((address) => addresses.includes(address) && !staying.includes(address))
  const lines = withdrawalLines({ addresses: hidden }, stale)
  if (!kept.some(isIpv4)) lines.push(`address delete ${LEASE_ADDRESS}/32 dev lo`)
  await runBatch(context.commands, 'ip', lines, ['-force']).catch(async (error: unknown) => {
    // Some entries may already have expired.
    const signs = await readRouteSignals(context.commands, stale.some(isIpv6Text))
    const isLeft = hidden.some((address) => signs.onLoopback.has(address)) || stale.some((one) => signs.routes.has(one))
    if (isLeft) throw error
  })
  await journal.record((draft) => {
    draft.routes = draft.routes.filter((address) => !stale.includes(address))
    draft.addresses = draft.addresses.filter((address) => !hidden.includes(address))
  })
}

/** Returns the `ip -batch` commands that undo `routeLines`. */
export function withdrawalLines(journal: Pick<JournalEntries, 'addresses'>, addresses: readonly string[]): string[] {
  return [
    ...addresses
      .filter((address) => journal.addresses.includes(address))
      .map((address) => addressLine('delete', address, 'lo')),
    ...addresses.map((address) => `route delete ${routeOf(address)}`),
  ]
}

/** Makes the kernel remove the routes and `lo` addresses of these VIPs after `seconds`. */
export async function leaseRoutes(
  context: HostContext,
  addresses: readonly string[],
  device: string | undefined,
  seconds: number,
): Promise<void> {
  const { entries } = await context.journal()
  await runBatch(context.commands, 'ip', routeLines(entries, addresses, device, seconds))
}

/**
 * Returns the `ip -batch` commands that install the routes and `lo` addresses of anycast VIPs.
 * @param journal lists the addresses that DPR added to `lo`; only these addresses are modified
 * @param device device for the IPv6 routes, which cannot use `lo` because routes on `lo` never expire. If undefined, no
 * IPv6 routes are installed.
 * @param seconds lifetime; undefined for permanent entries
 */
export function routeLines(
  journal: Pick<JournalEntries, 'addresses'>,
  addresses: readonly string[],
  device: string | undefined,
  seconds: number | undefined,
): string[] {
  // ip(8) rejects a lifetime of 0.
  const lifetimeS = seconds === undefined ? undefined : Math.max(1, seconds)
  return [
    ...leaseLines(addresses.filter(isIpv4), lifetimeS),
    ...(device === undefined ? [] : addresses.filter(isIpv6Text)).map(
      (address) =>
        `route replace ${routeOf(address)} dev ${device}${lifetimeS === undefined ? '' : ` expires ${lifetimeS}`}`,
    ),
    ...addresses
      .filter((address) => journal.addresses.includes(address))
      .map((address) => addressLine('replace', address, 'lo', lifetimeS)),
  ]
}

/** Commands for the IPv4 routes and for the source address that determines their lifetime. */
function leaseLines(addresses: readonly string[], seconds: number | undefined): string[] {
  if (addresses.length === 0) return []
  const life = seconds === undefined ? '' : ` valid_lft ${seconds} preferred_lft ${seconds}`
  return [
    `address replace ${LEASE_ADDRESS}/32 dev lo scope host${life}`,
    ...addresses.map((address) => `route replace ${routeOf(address)} src ${LEASE_ADDRESS}`),
  ]
}

function isIpv4(address: string): boolean {
  return !isIpv6Text(address)
}

function routeOf(address: string): string {
  const target = isIpv6Text(address) ? `${address}/128` : `blackhole ${address}/32`
  return `${target} proto ${ROUTE_PROTOCOL} metric ${ROUTE_METRIC}`
}
