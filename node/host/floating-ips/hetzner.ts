/**
 * Floating IPs at Hetzner Cloud (https://docs.hetzner.cloud). An IPv6 floating IP is a /64, which moves as a whole.
 * Hetzner has no SDK for JavaScript.
 */
import { z } from 'zod'
import { isIn, parseIp, parseIpBlock } from '../../base/config/ip.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import { AddressLocked } from '../provider-api/errors.ts'
import type { Assignment, Assignments, FloatingIpProvider, HostIdentity } from './provider.ts'
import { addressNotFound, requireAll, soleServer } from './api.ts'
import { JsonApi, Rejection, type Dialect } from './json-api.ts'

const PROVIDER = 'Hetzner Cloud'
/** Pause after status 429. The limit recovers by one request a second; RateLimit-Reset is the time of full recovery. */
const BLOCKED_MS = 5_000
/** Error codes: another action is running, or the resource changed during the request. */
const LOCK_CODES = new Set(['locked', 'conflict'])
/** Interval at which a read also checks whether this host's own addresses are blocked. */
const SERVER_CHECK_MS = 300_000

const blocked = z.boolean().optional()
const reason = z.object({ code: z.string(), message: z.string() })
const meta = z.object({ pagination: z.object({ next_page: z.int().nullable() }) })
const floatingIp = z.object({ id: z.int(), ip: z.string(), server: z.int().nullable(), blocked })
const floatingIpPage = z
  .object({ floating_ips: z.array(floatingIp), meta })
  .transform((page) => ({ items: page.floating_ips, hasNext: page.meta.pagination.next_page !== null }))
const primaryIp = z.object({ ip: z.string(), blocked }).nullable()
const serverFields = z.object({
  id: z.int(),
  public_net: z.object({ ipv4: primaryIp, ipv6: primaryIp }),
  private_net: z.array(z.object({ mac_address: z.string().nullish() })),
})
const oneServer = z.object({ server: serverFields })
const serverPage = z
  .object({ servers: z.array(serverFields), meta })
  .transform((page) => ({ items: page.servers, hasNext: page.meta.pagination.next_page !== null }))
const action = z.object({ id: z.int(), status: z.enum(['running', 'success', 'error']), error: reason.nullable() })

type FloatingIp = z.infer<typeof floatingIp>
type Server = z.infer<typeof serverFields>

export const HETZNER: Dialect = {
  provider: PROVIDER,
  endpoint: 'https://api.hetzner.cloud/v1',
  token: {
    name: 'Hetzner Cloud API token',
    code: 'E_PROVIDER_KEY',
    remedy: "save one of the project's API tokens with the permission Read & Write in the file",
  },
  permission: 'the permission Read & Write',
  pageItems: 50,
  reason: z.object({ error: reason }).transform(({ error }) => error),
  action: z.object({ action }).transform(({ action: { id, status, error } }) => ({
    id,
    isRunning: status === 'running',
    failure: status === 'error' ? (error?.message ?? status) : undefined,
  })),
  blockedMs: () => BLOCKED_MS,
}

export class HetznerProvider implements FloatingIpProvider {
  readonly #settings: FloatingIpSettings
  readonly #api: JsonApi
  /** The floating IP of each address, as of the latest read. Its id saves a request in a failover. */
  #known: ReadonlyMap<string, FloatingIp | NodeError> = new Map()
  /** This host's server, once it is identified. */
  #own: { id: string; primaryIps?: Server['public_net'] | undefined; readMs: number } | undefined

  constructor(settings: FloatingIpSettings) {
    this.#settings = settings
    this.#api = new JsonApi(HETZNER, settings)
    if (settings.server !== undefined) this.#own = { id: settings.server, readMs: -Infinity }
  }

  async identify({ addresses, macs }: HostIdentity, signal: AbortSignal): Promise<string> {
    if (this.#settings.server !== undefined) return this.#settings.server
    const hasIpv4 = ({ public_net }: Server) => addresses.some((one) => one === public_net.ipv4?.ip)
    const hasIpv6 = ({ public_net }: Server) => addresses.some((one) => covers(public_net.ipv6?.ip ?? '', one))
    // Private addresses are not compared, because networks may overlap.
    const hasMac = ({ private_net }: Server) => private_net.some((net) => macs.includes(net.mac_address ?? ''))
    const { items } = await this.#api.list(serverPage, '/servers', signal, (servers) => servers.some(hasIpv4))
    const matches = [hasIpv4, hasMac, hasIpv6].map((has) => items.filter(has).map(({ id }) => String(id)))
    const id = soleServer(PROVIDER, ...matches)
    this.#own = { id, primaryIps: items.find((one) => String(one.id) === id)!.public_net, readMs: Date.now() }
    return id
  }

  async current(signal: AbortSignal): Promise<Assignments> {
    const [pages, checks] = await Promise.all([this.#read(signal), this.#checkServer(signal)])
    const byAddress = new Map<string, Assignment | NodeError>()
    for (const [address, found] of this.#known) {
      byAddress.set(address, found instanceof NodeError ? found : this.#assignmentOf(address, found))
    }
    return { byAddress, requests: pages + checks }
  }

  async assign(address: string, serverId: string, signal: AbortSignal, isRepair = false): Promise<void> {
    const server = this.#api.numberOf(serverId)
    const cached = this.#known.get(address)
    if (cached === undefined || cached instanceof NodeError) await this.#read(signal)
    const { id } = this.#find(address)
    try {
      await this.#run(address, `/floating_ips/${id}/actions/assign`, { server }, signal)
    } catch (error) {
      const code = error instanceof Rejection ? error.reason.code : undefined
      if (code !== 'floating_ip_assigned' && code !== 'not_found') throw error
      await this.#read(signal)
      if (this.#find(address).server === server && !isRepair) return
      if (code === 'not_found') throw error
      // The API reference does not say whether "already assigned" can also refer to another server.
      await this.#run(address, `/floating_ips/${id}/actions/unassign`, {}, signal)
      await this.#run(address, `/floating_ips/${id}/actions/assign`, { server }, signal)
    }
  }

  /** Updates no field of a floating IP, which a read-only token may not do. */
  async check(_server: string, signal: AbortSignal): Promise<boolean> {
    requireAll(await this.current(signal))
    const { id } = this.#find(this.#settings.addresses[0]!)
    await this.#api.call(z.object({}), 'PUT', `/floating_ips/${id}`, signal, {}).catch((error: unknown) => {
      if (!isLock(error)) throw error
    })
    return true
  }

  async #run(address: string, path: string, body: object, signal: AbortSignal): Promise<void> {
    await this.#api.runAction(address, path, body, signal).catch((error: unknown) => {
      throw isLock(error) ? new AddressLocked(PROVIDER, address) : error
    })
  }

  #find(address: string): FloatingIp {
    const found = this.#known.get(address) ?? addressNotFound(PROVIDER, address, 'project')
    if (found instanceof NodeError) throw found
    return found
  }

  /** A blocked server takes no address. It keeps those that it has, until clients get no answers. */
  #assignmentOf(address: string, found: FloatingIp): Assignment | NodeError {
    const server = found.server?.toString()
    const primary = this.#own?.primaryIps?.[address.includes(':') ? 'ipv6' : 'ipv4']
    if (primary?.blocked !== true || server === this.#own!.id) return { server }
    return blockedError(`this server's primary IP, so this node does not take ${address}`)
  }

  /** Updates `#own` if that is due. A failure must not prevent a failover. @returns the number of requests */
  async #checkServer(signal: AbortSignal): Promise<number> {
    const own = this.#own
    const isBlocked = Object.values(own?.primaryIps ?? {}).some((ip) => ip?.blocked)
    if (own === undefined || (!isBlocked && Math.abs(Date.now() - own.readMs) < SERVER_CHECK_MS)) return 0
    own.readMs = Date.now()
    const read = this.#api.call(oneServer, 'GET', `/servers/${encodeURIComponent(own.id)}`, signal)
    own.primaryIps = (await read.catch(() => undefined))?.server.public_net
    return 1
  }

  /** Updates `#known`. @returns the number of requests */
  async #read(signal: AbortSignal): Promise<number> {
    const { addresses } = this.#settings
    const hasAll = (ips: readonly FloatingIp[]) => addresses.every((one) => ips.some(({ ip }) => covers(ip, one)))
    const { items, requests } = await this.#api.list(floatingIpPage, '/floating_ips', signal, hasAll)
    const entryOf = (address: string): FloatingIp | NodeError => {
      const found = items.find(({ ip }) => covers(ip, address))
      if (found === undefined) return addressNotFound(PROVIDER, address, 'project')
      if (found.blocked === true) return blockedError(`${address}, so no move can make it reachable`)
      // Two owners would take the block from each other forever.
      const first = addresses.toSorted().find((one) => covers(found.ip, one))
      if (first === address) return found
      return new NodeError('E_PROVIDER_API', `${address} and ${first} are in the same floating IP at ${PROVIDER}`, {
        remedy: 'list only one address of each /64 in floatingIps.addresses',
      })
    }
    this.#known = new Map(addresses.map((address) => [address, entryOf(address)]))
    return requests
  }
}

function blockedError(what: string): NodeError {
  return new NodeError('E_PROVIDER_API', `${PROVIDER} has blocked ${what}`, {
    remedy: "ask Hetzner's support to unblock the address; DPR resumes by itself",
  })
}

function isLock(error: unknown): boolean {
  return error instanceof Rejection && LOCK_CODES.has(error.reason.code)
}

/** Whether an IPv4 address or IPv6 block, as the API writes it, contains the address. */
function covers(ip: string, address: string): boolean {
  const [block, parsed] = [parseIpBlock(ip), parseIp(address)]
  return block === undefined || parsed === undefined ? ip === address : isIn(block, parsed)
}
