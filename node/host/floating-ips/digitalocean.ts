/**
 * Reserved IPs at DigitalOcean (https://docs.digitalocean.com/reference/api). IPv4 and IPv6 have separate paths.
 * docs/design/dependencies.md explains why the official SDK is not used.
 */
import { z } from 'zod'
import { canonicalIp } from '../../base/config/ip.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import type { NodeError } from '../../base/errors.ts'
import { AddressLocked } from '../provider-api/errors.ts'
import type { Assignment, Assignments, FloatingIpProvider, HostIdentity } from './provider.ts'
import { addressNotFound, requireAll, soleServer } from './api.ts'
import { JsonApi, Rejection, type Dialect } from './json-api.ts'

const PROVIDER = 'DigitalOcean'
/** Pause after status 429 without usable headers: the window of the burst limit. */
const BLOCKED_MS = 60_000
const BLOCKED_MS_MIN = 1_000
/** The message with which status 422 reports a running action on the address or the Droplet. */
const PENDING = /pending event/iu

const links = z
  .object({ pages: z.object({ next: z.string().optional() }).optional() })
  .optional()
  .transform((value) => ({ hasNext: value?.pages?.next !== undefined }))
const reservedIp = z.object({
  ip: z.string().transform(canonicalIp),
  droplet: z.object({ id: z.int() }).nullish(),
  locked: z.boolean().optional(),
})
const networks = z.array(z.object({ ip_address: z.string().transform(canonicalIp), type: z.string() })).default([])
const droplet = z.object({ id: z.int(), networks: z.object({ v4: networks, v6: networks }) })
const dropletPage = z
  .object({ droplets: z.array(droplet), links })
  .transform((page) => ({ items: page.droplets, ...page.links }))
const action = z.object({ id: z.int(), status: z.enum(['in-progress', 'completed', 'errored']) })

const IPV4 = {
  path: '/reserved_ips',
  page: z
    .object({ reserved_ips: z.array(reservedIp), links })
    .transform((page) => ({ items: page.reserved_ips, ...page.links })),
}
const IPV6 = {
  path: '/reserved_ipv6',
  page: z
    .object({ reserved_ipv6s: z.array(reservedIp), links })
    .transform((page) => ({ items: page.reserved_ipv6s, ...page.links })),
}

type ReservedIp = z.infer<typeof reservedIp>

export const DIGITALOCEAN: Dialect = {
  provider: PROVIDER,
  endpoint: 'https://api.digitalocean.com/v2',
  token: {
    name: 'DigitalOcean API token',
    code: 'E_PROVIDER_KEY',
    remedy: 'save an API token with the scope reserved_ip:update in the file',
  },
  permission: 'the scope reserved_ip:update',
  pageItems: 200,
  reason: z.object({ id: z.string(), message: z.string() }).transform(({ id, message }) => ({ code: id, message })),
  action: z.object({ action }).transform(({ action: { id, status } }) => ({
    id,
    isRunning: status === 'in-progress',
    failure: status === 'errored' ? status : undefined,
  })),
  // RateLimit-Reset is the time at which the oldest request expires. It is compared with the API's own clock.
  blockedMs(headers) {
    const leftMs = Number(headers.get('ratelimit-reset') ?? NaN) * 1_000 - Date.parse(headers.get('date') ?? '')
    return Number.isFinite(leftMs) ? Math.max(leftMs, BLOCKED_MS_MIN) : BLOCKED_MS
  },
}

export class DigitalOceanProvider implements FloatingIpProvider {
  readonly #settings: FloatingIpSettings
  readonly #api: JsonApi

  constructor(settings: FloatingIpSettings) {
    this.#settings = settings
    this.#api = new JsonApi(DIGITALOCEAN, settings)
  }

  async identify({ addresses }: HostIdentity, signal: AbortSignal): Promise<string> {
    if (this.#settings.server !== undefined) return this.#settings.server
    // A private address may also be on a local bridge. A Droplet also lists its reserved IP, which is a VIP here.
    const isOwn = ({ networks: { v4, v6 } }: z.infer<typeof droplet>) =>
      [...v4, ...v6].some(({ type, ip_address }) => type === 'public' && addresses.includes(ip_address))
    const { items } = await this.#api.list(dropletPage, '/droplets', signal, (droplets) => droplets.some(isOwn))
    const ids = items.filter(isOwn).map(({ id }) => String(id))
    return soleServer(PROVIDER, ids)
  }

  async current(signal: AbortSignal): Promise<Assignments> {
    const { addresses } = this.#settings
    const { found, requests } = await this.#read(addresses, signal)
    const entryOf = (address: string): Assignment | NodeError =>
      found.has(address) ? { server: found.get(address)!.droplet?.id.toString() } : notFound(address)
    return { byAddress: new Map(addresses.map((address) => [address, entryOf(address)])), requests }
  }

  async assign(address: string, server: string, signal: AbortSignal): Promise<void> {
    if (!this.#settings.addresses.includes(address)) throw notFound(address)
    const body = { type: 'assign', droplet_id: this.#api.numberOf(server) }
    try {
      await this.#api.runAction(address, `${familyOf(address).path}/${address}/actions`, body, signal)
    } catch (error) {
      if (!(error instanceof Rejection)) throw error
      if (PENDING.test(error.reason.message)) throw new AddressLocked(PROVIDER, address)
      // The API has no error codes for the other causes, so the state of the address has to tell them apart.
      const state = (await this.#read([address], signal)).found.get(address)
      if (state === undefined) throw notFound(address)
      if (state.locked === true) throw new AddressLocked(PROVIDER, address)
      if (state.droplet?.id !== body.droplet_id) throw error
    }
  }

  /** The API has no dry run, and a token cannot read its own scopes. */
  async check(_server: string, signal: AbortSignal): Promise<boolean> {
    requireAll(await this.current(signal))
    return false
  }

  async #read(addresses: readonly string[], signal: AbortSignal) {
    const found = new Map<string, ReservedIp>()
    let requests = 0
    for (const [{ page, path }, wanted] of Map.groupBy(addresses, familyOf)) {
      const hasAll = (ips: readonly ReservedIp[]) => wanted.every((one) => ips.some(({ ip }) => ip === one))
      const list = await this.#api.list(page, path, signal, hasAll)
      for (const item of list.items) found.set(item.ip, item)
      requests += list.requests
    }
    return { found, requests }
  }
}

function familyOf(address: string): typeof IPV4 | typeof IPV6 {
  return address.includes(':') ? IPV6 : IPV4
}

function notFound(address: string): NodeError {
  return addressNotFound(PROVIDER, address, 'team')
}
