/** The console server over real HTTP, with a fake cluster. */
import { request } from 'node:http'
import { createServer } from 'node:net'
import { afterEach, describe, expect, it } from 'vitest'
import type { LiveJson } from '../../../../node/base/schema/cluster-api.ts'
import { createConsoleListener } from '../../../../node/host/http/console-listener.ts'
import type { HttpServer } from '../../../../node/host/servers.ts'
import { createConsoleServer } from '../../../../node/interfaces/console/console-server.ts'
import type { ClusterWatch } from '../../../../node/interfaces/cluster-query/watch.ts'
import { freePort } from '../../../../lab/harness/free-port.ts'

const TOKEN = 'a-token-of-24-letters-xx'
const cluster: LiveJson['cluster'] = {
  by: 'h1',
  at: 0,
  policy: 'ring',
  clusterLoad: 0,
  addresses: [],
  services: [],
  hosts: [],
}

let server: HttpServer | undefined
afterEach(async () => await server?.stop())

interface Answer {
  status: number
  type: string
  policy: string
  text: string
}

type Ask = (path: string, options?: { method?: string; headers?: Record<string, string> }) => Promise<Answer>

/** Asks with the token, unless other headers are given. A stream is read up to its first message. */
async function served({ control = false } = {}): Promise<Ask> {
  const port = await freePort()
  const drained = { get: () => ({}), post: () => ({ draining: true }) }
  server = createConsoleServer(createConsoleListener, {
    config: { listen: `127.0.0.1:${port}`, auth: 'token', names: [], control },
    token: TOKEN,
    about: { name: 'h1', version: '1' },
    routes: {
      '/v1/cluster/doctor': drained,
      '/v1/drain': drained,
      '/v1/undrain': drained,
      '/v1/cluster/flows': { get: (words) => words },
    },
    watch: {
      async *follow() {
        yield { cluster }
        await new Promise(() => undefined)
      },
    } as Pick<ClusterWatch, 'follow'> as ClusterWatch,
  })
  await server.start()
  return (path, { method = 'GET', headers = { authorization: `Bearer ${TOKEN}` } } = {}) =>
    new Promise((resolve, reject) => {
      const asked = request({ port, host: '127.0.0.1', path, method, headers, agent: false }, (response) => {
        let text = ''
        const done = (): void => {
          const { 'content-type': type = '', 'content-security-policy': policy = '' } = response.headers
          resolve({ status: response.statusCode!, type, policy: String(policy), text })
        }
        response.setEncoding('utf8')
        response.on('data', (chunk: string) => {
          text += chunk
          if (text.startsWith('data: ') && text.endsWith('\n\n')) {
            done()
            asked.destroy()
          }
        })
        response.on('end', done)
      })
      asked.on('error', reject)
      asked.end()
    })
}

describe('the console', () => {
  it('serves browser-readable modules and loads nothing from other sites', async () => {
    const ask = await served()
    const page = await ask('/', { headers: {} })
    expect(page.status).toBe(200)
    expect(page.policy).toContain("default-src 'none'")
    expect(page.text).not.toMatch(/https?:/u)
    const seen = new Set<string>()
    const queue = [...page.text.matchAll(/(?:src|href)="([^"]+)"|"(\/lib[^"]+)"/gu)].map(([, one, two]) => one ?? two!)
    for (let path = queue.pop(); path !== undefined; path = queue.pop()) {
      if (seen.has(path)) continue
      seen.add(path)
      const { status, type, text } = await ask(path, { headers: {} })
      expect([path, status]).toEqual([path, 200])
      if (!type.startsWith('text/javascript')) continue
      expect(text, path).not.toMatch(/^(?:interface|import type) /mu)
      for (const [, to] of text.matchAll(/from '(\.[^']+)'/gu)) queue.push(new URL(to!, `http://a${path}`).pathname)
    }
    expect(seen.size).toBeGreaterThan(10)
  })

  it('serves cluster data only with the token', async () => {
    const ask = await served()
    expect((await ask('/live', { headers: {} })).status).toBe(401)
    const { type, text } = await ask('/live')
    expect(type).toBe('text/event-stream')
    expect(JSON.parse(text.slice('data: '.length))).toEqual({ cluster })
    expect(JSON.parse((await ask('/v1/cluster/flows?client=1')).text)).toEqual({ client: '1' })
  })

  it('allows draining only if configured', async () => {
    const ask = await served()
    expect((await ask('/v1/drain', { method: 'POST' })).status).toBe(404)
    await server!.stop()
    const controlling = await served({ control: true })
    expect((await controlling('/v1/drain', { method: 'POST' })).status).toBe(200)
    expect((await controlling('/v1/drain', { method: 'POST', headers: {} })).status).toBe(401)
  })

  it.each([
    '/v1/stop',
    '/v1/policy',
    '/v1/cluster/doctor',
    '/interfaces/console/token.ts',
    '/interfaces/console/page/../token.ts',
    '/base/errors.ts',
    '/%2e%2e/base/errors.ts',
  ])('does not serve %s', async (path) => {
    expect((await (await served())(path)).status).toBe(404)
  })

  it('reports a port that is in use', async () => {
    await served()
    const port = await freePort()
    const holder = createServer().listen(port, '127.0.0.1')
    const second = createConsoleServer(createConsoleListener, {
      config: { listen: `127.0.0.1:${port}`, auth: 'token', names: [], control: false },
      token: TOKEN,
      about: { name: 'h1', version: '1' },
      routes: {},
      watch: {} as ClusterWatch,
    })
    await expect(second.start()).rejects.toMatchObject({ code: 'E_CONSOLE_LISTEN' })
    await second.stop()
    await new Promise((resolve) => holder.close(resolve))
  })
})
