/**
 * Checks which backend nodes serve a service address. Convergence is read from the entry node's datapath, as with
 * `dpr trace`, so no connection is opened before it is certain to succeed.
 */
import { isIPv6 } from 'node:net'
import { expect } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import type { TraceJson } from '../../node/base/schema/flow-api.ts'
import { eventually } from '../patience.ts'
import { settledStatus } from './hosts.ts'
import { countNames } from './nginx.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'

const API_TIMEOUT_MS = 60_000
/** Enough connections for several turns of a ring of three nodes. */
const CONNECTIONS = 12
/** A client port that no test uses. */
const UNUSED_PORT = 999

export interface Target {
  /** A VIP or node IP. Its preferred owner is taken as the entry node. */
  address: string
  protocol?: 'tcp' | 'udp'
  port?: number
}

function entryNode(lab: Lab, target: Target): string {
  return lab.hosts.find(({ address, published, published6 }) =>
    [address, ...published, ...published6].includes(target.address),
  )!.name
}

function trace(lab: Lab, target: Target, clientPort: number): Promise<TraceJson> {
  const { address, protocol = 'tcp', port = 80 } = target
  const [client, vip] = isIPv6(address) ? [`[${CLIENT_ADDRESS_IPV6}]`, `[${address}]`] : [CLIENT_ADDRESS, address]
  const query = `client=${client}:${clientPort}&published=${vip}:${port}&protocol=${protocol}`
  return controlGet(lab.paths(entryNode(lab, target)).socket, `/v1/trace?${query}`, API_TIMEOUT_MS)
}

/** Waits until the entry node's datapath places new flows on exactly these nodes. For the policies `ring` and `router`. */
export async function untilBackends(lab: Lab, target: Target, hosts: readonly string[]): Promise<void> {
  const backends = async (): Promise<string> => {
    const { steering, leaseFresh, table } = await trace(lab, target, UNUSED_PORT)
    if (steering !== 'on' || !leaseFresh || table === null) return 'not ready'
    const names = table.localLimit === null ? [] : table.shares.map(({ name }) => String(name))
    return names.length === 0 ? entryNode(lab, target) : names.toSorted().join()
  }
  await eventually(`backend nodes of ${JSON.stringify(target)}`, backends, (names) => names === hosts.join())
}

/**
 * Waits for convergence, and then requires that every new flow succeeds and that exactly these nodes serve the flows.
 * @param connect opens the flows, throws if one fails, and returns the names in the responses
 */
export async function expectBackends(
  lab: Lab,
  target: Target,
  hosts: readonly string[],
  connect = async (): Promise<string[]> => Object.keys(await countNames(lab, target.address, CONNECTIONS)),
): Promise<void> {
  await repeatAfterStall(lab, async () => {
    await untilBackends(lab, target, hosts)
    const names = new Set(await connect())
    unlessStalled(() => expect(names, JSON.stringify(target)).toEqual(new Set(hosts)))
  })
}

/** Returns how many new flows a node has served itself, whatever its policy, because its daemon had stalled. */
export async function keptInStalls(lab: Lab, host: string): Promise<number> {
  return (await settledStatus(lab, host)).events['leaseExpired']!
}

/** Returns the backend node that the entry node has chosen for the flow from this client port. */
export async function backendOf(lab: Lab, target: Target, clientPort: number): Promise<string | null> {
  const flow = () => trace(lab, target, clientPort)
  return (await eventually(`the flow from port ${clientPort}`, flow, ({ entry }) => entry !== null)).entry!.to
}

/** Returns a function that lists the descriptions of the `health` events that a node has recorded since this call. */
export async function followHealthEvents(lab: Lab, host: string): Promise<() => Promise<string>> {
  const events = () => controlGet<EventJson[]>(lab.paths(host).socket, '/v1/events', API_TIMEOUT_MS)
  const since = (await events()).at(-1)?.seq ?? -1
  return async () =>
    (await events()).flatMap(({ seq, type, why }) => (seq > since && type === 'health' ? why : [])).join('\n')
}
