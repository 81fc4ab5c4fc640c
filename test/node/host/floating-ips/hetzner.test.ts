/** The Hetzner Cloud provider against the emulated API, and against responses that the emulator never sends. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { startCloudApi } from '../../../../lab/cloud/api/start.ts'
import {
  failureOf,
  floatingIpProviderSuite,
  HOST,
  lineOf,
  NEVER,
  serve,
} from '../../../compliance/floating-ip-provider-suite.ts'

const HETZNER = { api: 'hetzner', awaitsMove: true, hasDryRun: true } as const

describe('IPv4', () => {
  const address = '203.0.113.10'
  const fixture = floatingIpProviderSuite({ ...HETZNER, addresses: [address, '203.0.113.11', '203.0.113.1'] })

  it('starts a move with its first request after a read', async () => {
    const provider = await fixture.open()
    await provider.current(NEVER)
    const before = fixture.api.requests.length
    await provider.assign(address, fixture.api.idOf('web2'), NEVER)
    expect(fixture.api.requests[before]).toMatchObject({ method: 'POST', status: 201 })
  })

  it('reads pages until it has found its server and its address', async () => {
    const numbers = Array.from({ length: 200 }, (_, i) => i + 1)
    const api = await startCloudApi({
      provider: 'hetzner',
      host: '127.0.0.1',
      servers: numbers.map((n) => ({ name: `s${n}`, addresses: [`10.2.0.${n}`], mac: '' })),
      addresses: numbers.map((n) => ({ address: `203.0.113.${n}`, server: `s${n}` })),
      move: async () => undefined,
    })
    onTestFinished(() => api.close())
    const provider = await fixture.open({ ...api.settings, addresses: ['203.0.113.101'] })
    expect(await provider.identify({ ...HOST, addresses: ['10.2.0.200'] }, NEVER)).toBe(api.idOf('s200'))
    const byAddress = new Map([['203.0.113.101', { server: api.idOf('s101') }]])
    expect(await provider.current(NEVER)).toEqual({ byAddress, requests: 3 })
  })

  it('does not move a blocked address until it is unblocked', async () => {
    const { api } = fixture
    const provider = await fixture.open()
    api.blocked.add(address)
    onTestFinished(() => api.blocked.clear())
    expect(lineOf((await provider.current(NEVER)).byAddress.get(address))).toContain(`has blocked ${address}`)
    await failureOf(provider.assign(address, api.idOf('web2'), NEVER))
    expect(fixture.moves).toEqual([])
    api.blocked.clear()
    await provider.assign(address, api.idOf('web2'), NEVER)
  })

  it.each([true, false])('a blocked server takes no address, but keeps its own; id configured: %s', async (hasId) => {
    const { api } = fixture
    const provider = await fixture.open(hasId ? { server: api.idOf('web2') } : {})
    const read = async () => (await provider.current(NEVER)).byAddress.get(address)
    api.blocked.add('web2')
    onTestFinished(() => api.blocked.clear())
    await provider.identify(HOST, NEVER)
    expect(lineOf(await read())).toContain("has blocked this server's primary IP")
    await api.reassign(address, 'web2')
    expect(await read()).toEqual({ server: api.idOf('web2') })
    await api.reassign(address, 'web1')
    api.blocked.clear()
    expect(await read()).toEqual({ server: api.idOf('web1') })
  })

  it('rejects a server id that is not a number', async () => {
    const error = await failureOf((await fixture.open()).assign(address, 'web2', NEVER))
    expect(lineOf(error)).toContain('web2 is not a server id at Hetzner Cloud; set floatingIps.server')
  })

  const list = (next_page: number | null, ...floating_ips: object[]) => ({
    floating_ips,
    meta: { pagination: { next_page } },
  })
  const listed = [200, list(null, { id: 7, ip: address, server: 1 })] as const
  const refusal = (status: number, code: string) => [status, { error: { code, message: code } }] as const

  async function replaying(...responses: (readonly [number, object])[]) {
    const paths: string[] = []
    const endpoint = await serve(({ url }, response) => {
      const [status, body] = responses[paths.push(url!.split('?')[0]!) - 1] ?? responses.at(-1)!
      response.writeHead(status).end(JSON.stringify(body))
    })
    return { provider: await fixture.open({ endpoint }), paths }
  }

  it('unassigns first if the API refuses to take the address from another server', async () => {
    const done = [201, { action: { id: 1, status: 'success', error: null } }] as const
    const { provider, paths } = await replaying(listed, refusal(422, 'floating_ip_assigned'), listed, done)
    await provider.assign(address, '2', NEVER)
    expect(paths.slice(3)).toEqual(['/floating_ips/7/actions/unassign', '/floating_ips/7/actions/assign'])
  })

  it('finds out that a token is read-only', async () => {
    const { provider } = await replaying(listed, refusal(403, 'token_readonly'))
    expect(lineOf(await failureOf(provider.check('2', NEVER)))).toContain('has the permission Read & Write')
  })

  it('gives up on a list that never ends', async () => {
    const { provider } = await replaying([200, list(2)])
    expect(lineOf(await failureOf(provider.current(NEVER)))).toContain('more than 100 pages')
  })
})

describe('IPv6', () => {
  const address = '2001:db8:f::10'
  const fixture = floatingIpProviderSuite({ ...HETZNER, addresses: [address, '2001:db8:e::10', '2001:db8:f:1::10'] })

  it('identifies a server that has no IPv4 address', async () => {
    const host = { ...HOST, addresses: ['2001:db8:2::5'] }
    expect(await (await fixture.open()).identify(host, NEVER)).toBe(fixture.api.idOf('web2'))
  })

  it('refuses a second address in the same /64', async () => {
    const provider = await fixture.open({ addresses: ['2001:db8:f::11', address] })
    const error = await failureOf(provider.assign('2001:db8:f::11', fixture.api.idOf('web2'), NEVER))
    expect([lineOf(error), fixture.moves]).toEqual([expect.stringContaining('one address of each /64'), []])
  })
})
