/** Runs the hooks in docs/floating-ips.md and examples/ against a local API. */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, onTestFinished, test } from 'vitest'
import { isInstalled } from '../../lab/command.ts'
import { parseConfig } from '../../node/base/config/config.ts'
import { floatingIpsSchema } from '../../node/base/config/floating-ip-keys.ts'
import { openProvider } from '../../node/host/floating-ips/open.ts'
import { NEVER, serve } from '../compliance/floating-ip-provider-suite.ts'
import { scratchDirectory } from '../scratch.ts'
import { disableRequestTimeouts } from '../timeouts.ts'

const IP = '203.0.113.10'

disableRequestTimeouts()

test('the example hook reads and changes an assignment, and fails if the API refuses', async ({ skip }) => {
  skip(!isInstalled('curl'), 'needs curl')
  let assigned = ''
  const server = createServer((request, response) => {
    void text(request).then((body) => {
      const isAllowed = request.headers.authorization === 'Bearer secret' && request.url === `/ips/${IP}/server`
      if (isAllowed && request.method === 'PUT') assigned = body
      return response.writeHead(isAllowed ? 200 : 403).end(assigned)
    })
  })
  onTestFinished(() => void server.close())
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const directory = scratchDirectory('hook')
  const [hook, headers] = [join(directory, 'floating-ip'), join(directory, 'api-headers')]
  const page = readFileSync(join(import.meta.dirname, '../../docs/floating-ips.md'), 'utf8')
  const script = /```sh\n(#![^`]*)```/u
    .exec(page)![1]!
    .replace('/etc/dpr', directory)
    .replace(/https:\/\/[^/]+/u, `http://127.0.0.1:${(server.address() as AddressInfo).port}`)
  writeFileSync(hook, script, { mode: 0o755 })
  writeFileSync(headers, 'Authorization: Bearer secret\n')

  const provider = await openProvider(floatingIpsSchema.parse({ provider: 'hook', hook, addresses: [IP] }))
  const { signal } = new AbortController()
  const current = async () => (await provider.current(signal)).byAddress.get(IP)
  expect(await current()).toEqual({ server: undefined })
  await provider.assign(IP, 'web2', signal)
  expect(await current()).toEqual({ server: 'web2' })
  writeFileSync(headers, 'Authorization: Bearer expired\n')
  await expect(provider.assign(IP, 'web1', signal)).rejects.toThrow('403')
})

test("the hook for Hetzner's dedicated servers takes no error for an unassigned address", async ({ skip }) => {
  skip(!isInstalled('curl') || !isInstalled('jq'), 'needs curl and jq')
  let [reply, seen] = ['', '']
  const endpoint = await serve((request, response) => {
    void text(request).then((body) => {
      seen = `${request.method} ${request.url} ${request.headers.authorization} ${body}`
      return response.end(reply)
    })
  })
  const directory = scratchDirectory('robot')
  const example = (name: string) =>
    readFileSync(join(import.meta.dirname, '../../examples/hetzner-dedicated', name), 'utf8')
      .replaceAll('/etc/dpr', directory)
      .replaceAll(/https:\/\/[^/]+/gu, endpoint)
  const settings = parseConfig(example('config.yaml'), 'example').floatingIps!
  expect(settings.readsPerHour).toBeLessThan(100)
  writeFileSync(settings.hook!, example('floating-ip'), { mode: 0o755 })
  writeFileSync(join(directory, 'robot.netrc'), 'machine 127.0.0.1 login user password secret\n')
  const provider = await openProvider(settings)
  for (const server of ['198.51.100.2', undefined]) {
    reply = JSON.stringify({ failover: { ip: IP, active_server_ip: server ?? null } })
    expect((await provider.current(NEVER)).byAddress.get(IP)).toEqual({ server })
  }
  reply = '{"error":{"code":"FAILOVER_ALREADY_ROUTED"}}'
  await provider.assign(IP, '198.51.100.1', NEVER)
  expect(seen).toBe(`POST /failover/${IP} Basic ${btoa('user:secret')} active_server_ip=198.51.100.1`)
  for (reply of ['{"error":{"code":"RATE_LIMIT_EXCEEDED"}}', '', '<html>'])
    await expect(provider.current(NEVER)).rejects.toThrow(/RATE\w+/u.exec(reply)?.[0] ?? 'failed')
})
