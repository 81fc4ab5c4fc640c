/** Requests and watches of the API client, including bad responses. */
import { writeFileSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { describe, expect, it } from 'vitest'
import { ApiClient, failureText } from '../../../../node/features/kubernetes/client.ts'
import { FakeApiServer, refuse, SERVICES } from './fake-api-server.ts'
import { configOf } from './fixtures.ts'

const PATH = `${SERVICES}/a`
const WATCH = `${SERVICES}?resourceVersion=0`
type Fault = [name: string, respond: (response: ServerResponse) => void, message: string | RegExp]
const cutAfter = (data: string) => (response: ServerResponse) => void response.write(data, () => response.destroy())

async function collect(events: AsyncIterable<unknown>): Promise<unknown[]> {
  const all = []
  for await (const event of events) all.push(event)
  return all
}

it.each([
  ['no server', {}, 'neither kubernetes.server nor KUBERNETES_SERVICE_HOST is set'],
  ['no service account', { KUBERNETES_SERVICE_HOST: '127.0.0.1' }, 'no service account in /nonexistent'],
])('refuses to start outside a pod: %s', (_name, env, message) => {
  const settings = { ...configOf().kubernetes, credentialsDirectory: '/nonexistent' }
  expect(() => new ApiClient(settings, env)).toThrow(expect.objectContaining({ code: 'E_CONFIG_INVALID', message }))
})

describe('a request', () => {
  it('uses a rotated token', async () => {
    const api = await FakeApiServer.start()
    const [client, object] = [api.client(), api.write(PATH, {})]
    expect(await client.request('GET', PATH)).toEqual(object)
    api.token = 'second'
    expect(await client.request('GET', PATH).catch(failureText)).toMatch(
      /HTTP 401.*rejects the service account's token/u,
    )
    writeFileSync(`${api.directory}/token`, 'second\n')
    expect(await client.request('GET', PATH)).toEqual(object)
  })

  it.each<Fault>([
    ['403', (response) => refuse(response, 403, 'forbidden'), 'forbidden (HTTP 403); restore the RBAC objects'],
    ['plain text from a proxy', (response) => response.writeHead(502).end('Bad Gateway\n'), 'Bad Gateway (HTTP 502)'],
    ['JSON from a proxy', (response) => response.writeHead(503).end('{"error":"busy"}'), '{"error":"busy"} (HTTP 503)'],
    ['a long message', (response) => refuse(response, 500, 'x'.repeat(9_999)), /^x{400} \(HTTP 500\)$/u],
    ['a redirect', (response) => response.writeHead(302, { location: '/' }).end(), '(HTTP 302)'],
    ['garbage', (response) => response.end('<html>'), 'not valid JSON'],
    ['a cut response', cutAfter('{"items":['), 'aborted'],
    ['no response', (response) => response.destroy(), 'socket hang up'],
  ])('fails on %s', async (_name, respond, message) => {
    const api = await FakeApiServer.start()
    api.faults.set(/GET/u, respond)
    expect(await api.client().request('GET', PATH).catch(failureText)).toMatch(message)
    expect(api.requests).toHaveLength(1)
  })
})

describe('a watch', () => {
  it('joins an event that arrives in pieces, even inside a character', async () => {
    const api = await FakeApiServer.start()
    const events = api.client().watch(WATCH, 300)
    const first = events.next()
    const response = await api.takeWatch()
    const bytes = Buffer.from('{"object":"a"}\n{"object":"é"}\n')
    response.write(bytes.subarray(0, -4))
    expect((await first).value).toEqual({ object: 'a' })
    response.end(bytes.subarray(-4))
    expect(await collect(events)).toEqual([{ object: 'é' }])
  })

  it.each<Fault>([
    ['403', (response) => refuse(response, 403, 'forbidden'), 'HTTP 403'],
    [
      'an error event',
      (response) => response.write('{"type":"ERROR","object":{"code":410,"message":"old"}}\n'),
      'old (HTTP 410)',
    ],
    ['garbage', (response) => response.write('<html>\n'), 'not valid JSON'],
    ['garbage before a cut', cutAfter('<html>\n'), /not valid JSON|aborted/u],
    ['a cut event', cutAfter('{"type":'), 'aborted'],
    ['an incomplete last event', (response) => response.end('{"type":'), 'JSON'],
  ])('fails on %s', async (_name, respond, message) => {
    const api = await FakeApiServer.start()
    api.faults.set(/watch=true/u, respond)
    expect(await collect(api.client().watch(WATCH, 300)).catch(failureText)).toMatch(message)
  })

  it('ends when the client is closed', async () => {
    const api = await FakeApiServer.start()
    api.write(PATH, {})
    const client = api.client()
    const events = client.watch(WATCH, 300)
    await events.next()
    client.close()
    await expect(events.next()).rejects.toThrow('aborted')
  })
})
