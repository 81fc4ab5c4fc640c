/**
 * The operations of the Hetzner Cloud API that DPR uses. The schemas restate a subset of the OpenAPI document at
 * https://github.com/MaximilianKoestler/hcloud-openapi (commit 5f93a6d), which is derived from Hetzner's own. They
 * also reject unknown fields. A server has only the fields that identify it.
 */
import { z } from 'zod'
import { formatIpBlock, ipBlockOf, parseIp } from '../../../node/base/config/ip.ts'
import type { Account, Action, Emulator, FloatingIp } from './account.ts'
import { notFound, operation, pageOf, pageQuery, Refusal, respond, type JsonApi } from './operations.ts'

const TOKEN = 'hetznerTokenOfTheEmulatedCloud'.padEnd(64, '0')
const REQUESTS_PER_HOUR = 3_600
const LOCATION = {
  id: 1,
  name: 'fsn1',
  description: 'Falkenstein',
  country: 'DE',
  city: 'Falkenstein',
  latitude: 50.5,
  longitude: 12.4,
  network_zone: 'eu-central',
}

const id = z.int().positive()
const time = z.iso.datetime()
const query = pageQuery(25, 50)
const meta = z.strictObject({
  pagination: z.strictObject({
    page: id,
    per_page: id,
    previous_page: id.nullable(),
    next_page: id.nullable(),
    last_page: id.nullable(),
    total_entries: z.int().nullable(),
  }),
})
const floatingIp = z.strictObject({
  id,
  name: z.string(),
  description: z.string().nullable(),
  type: z.enum(['ipv4', 'ipv6']),
  ip: z.union([z.ipv4(), z.cidrv6()]),
  server: id.nullable(),
  blocked: z.boolean(),
  created: time,
  dns_ptr: z.array(z.never()),
  labels: z.record(z.string(), z.string()),
  protection: z.strictObject({ delete: z.boolean() }),
  home_location: z.looseObject({ id, name: z.string(), network_zone: z.string() }),
})
const server = z.strictObject({
  id,
  name: z.string(),
  public_net: z.strictObject({
    ipv4: z.strictObject({ ip: z.ipv4(), blocked: z.boolean(), dns_ptr: z.string() }).nullable(),
    ipv6: z.strictObject({ ip: z.cidrv6(), blocked: z.boolean(), dns_ptr: z.null() }).nullable(),
    floating_ips: z.array(id),
  }),
  private_net: z.array(z.strictObject({ network: id, ip: z.ipv4(), mac_address: z.string() })),
})
const action = z.strictObject({
  action: z.strictObject({
    id,
    command: z.string(),
    status: z.enum(['running', 'success', 'error']),
    progress: z.int().min(0).max(100),
    started: time,
    finished: time.nullable(),
    resources: z.array(z.strictObject({ id, type: z.string() })),
    error: z.strictObject({ code: z.string(), message: z.string() }).nullable(),
  }),
})

export function hetznerApi(account: Account): Emulator {
  const find = (text: string | undefined) =>
    account.visibleIps.find((ip) => ip.id === Number(text)) ?? notFound('floating IP')
  const findUnlocked = (text: string | undefined): FloatingIp => {
    const ip = find(text)
    if (account.isLocked(ip)) throw new Refusal(423, 'locked', 'there is already an action running on this floating IP')
    return ip
  }
  const floatingIpOf = (ip: FloatingIp): z.infer<typeof floatingIp> => ({
    id: ip.id,
    name: `ip${ip.id}`,
    description: null,
    type: ip.address.includes(':') ? 'ipv6' : 'ipv4',
    ip: ip.address.includes(':') ? blockOf(ip.address) : ip.address,
    server: account.idOf(ip.server) ?? null,
    blocked: account.blocked.has(ip.address),
    created: '2020-01-01T00:00:00Z',
    dns_ptr: [],
    labels: {},
    protection: { delete: false },
    home_location: LOCATION,
  })
  const serverOf = ({ id, name, addresses, mac }: Account['servers'][number]): z.infer<typeof server> => {
    const [ipv4, ...others] = addresses.filter((address) => !address.includes(':'))
    const ipv6 = addresses.find((address) => address.includes(':'))
    const blocked = account.blocked.has(name)
    const public_net = {
      ipv4: ipv4 === undefined ? null : { ip: ipv4, blocked, dns_ptr: `${name}.example.org` },
      ipv6: ipv6 === undefined ? null : { ip: blockOf(ipv6), blocked, dns_ptr: null },
      floating_ips: account.ips.filter((ip) => ip.server === name).map((ip) => ip.id),
    }
    return { id, name, public_net, private_net: others.map((ip) => ({ network: 1, ip, mac_address: mac })) }
  }
  const api: JsonApi = {
    admit({ authorization }) {
      const { fault } = account
      if (fault === 'outage') throw new Refusal(503, 'unavailable', 'service is unavailable')
      if (fault === 'rate-limited') throw new Refusal(429, 'rate_limit_exceeded', 'limit of requests per hour reached')
      if (fault === 'expired' || authorization !== `Bearer ${TOKEN}`) {
        throw new Refusal(401, 'unauthorized', 'unable to authenticate')
      }
    },
    errorOf: ({ code, message }) => ({ error: { code, message, details: null } }),
    headers() {
      const used = account.fault === 'rate-limited' ? REQUESTS_PER_HOUR : 1
      return {
        'ratelimit-limit': String(REQUESTS_PER_HOUR),
        'ratelimit-remaining': String(REQUESTS_PER_HOUR - used),
        'ratelimit-reset': String(Math.ceil(Date.now() / 1_000) + used),
      }
    },
    operations: [
      operation({
        method: 'GET',
        path: /^\/v1\/servers\/(\d+)$/u,
        response: z.strictObject({ server }),
        run: ({ parameters: [id] }) => ({
          server: serverOf(account.servers.find((one) => one.id === Number(id)) ?? notFound('server')),
        }),
      }),
      operation({
        method: 'GET',
        path: /^\/v1\/servers$/u,
        query,
        response: z.strictObject({ servers: z.array(server), meta }),
        run: ({ query }) => ({
          servers: pageOf(account.servers, query).items.map(serverOf),
          meta: metaOf(account.servers, query),
        }),
      }),
      operation({
        method: 'GET',
        path: /^\/v1\/floating_ips$/u,
        query,
        response: z.strictObject({ floating_ips: z.array(floatingIp), meta }),
        run: ({ query }) => ({
          floating_ips: pageOf(account.visibleIps, query).items.map(floatingIpOf),
          meta: metaOf(account.visibleIps, query),
        }),
      }),
      operation({
        method: 'PUT',
        path: /^\/v1\/floating_ips\/(\d+)$/u,
        response: z.strictObject({ floating_ip: floatingIp }),
        run: ({ parameters: [ip] }) => ({ floating_ip: floatingIpOf(findUnlocked(ip)) }),
      }),
      operation({
        method: 'POST',
        path: /^\/v1\/floating_ips\/(\d+)\/actions\/assign$/u,
        status: 201,
        body: z.strictObject({ server: id }),
        response: action,
        run({ parameters, body }) {
          const ip = findUnlocked(parameters[0])
          const { name } = account.servers.find((one) => one.id === body.server) ?? notFound('server')
          if (ip.server === name) throw new Refusal(422, 'floating_ip_assigned', 'floating IP is already assigned')
          return actionOf(account.startAction(ip, name))
        },
      }),
      operation({
        method: 'POST',
        path: /^\/v1\/floating_ips\/(\d+)\/actions\/unassign$/u,
        status: 201,
        response: action,
        run: ({ parameters: [ip] }) => actionOf(account.startAction(findUnlocked(ip), undefined)),
      }),
      operation({
        method: 'GET',
        path: /^\/v1\/actions\/(\d+)$/u,
        response: action,
        run: ({ parameters: [id] }) => actionOf(account.actions[Number(id) - 1] ?? notFound('action')),
      }),
    ],
  }
  return {
    basePath: '/v1',
    keyFileText: `${TOKEN}\n`,
    idOf: (name) => String(account.idOf(name)),
    respond: (request) => respond(api, request),
    reassign: (ip, name) => account.assign(ip, name),
  }
}

function blockOf(address: string): string {
  return formatIpBlock(ipBlockOf(parseIp(address)!, 64))
}

function metaOf(all: readonly unknown[], { page, per_page }: z.infer<typeof query>): z.infer<typeof meta> {
  const { last } = pageOf(all, { page, per_page })
  const [previous_page, next_page] = [page > 1 ? page - 1 : null, page < last ? page + 1 : null]
  return { pagination: { page, per_page, previous_page, next_page, last_page: last, total_entries: all.length } }
}

function actionOf({ id, ip, state, started, finished }: Action): z.infer<typeof action> {
  return {
    action: {
      id,
      command: 'assign_floating_ip',
      status: ({ running: 'running', done: 'success', failed: 'error' } as const)[state],
      progress: state === 'running' ? 0 : 100,
      started,
      finished,
      resources: [{ id: ip.id, type: 'floating_ip' }],
      error: state === 'failed' ? { code: 'action_failed', message: 'Action failed' } : null,
    },
  }
}
