/**
 * Node-IP mode: containers and programs call the web port of h2 while its server is down (docs/local-clients.md). nginx
 * runs in a container on h1, and on the host elsewhere. The tests run in order.
 */
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { OPEN_MAX } from '../../datapath/rules/peer-web-clients.ts'
import type { Lab } from '../../lab/lab.ts'
import { onEveryHost } from '../../lab/overrides.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { dprJson, sh, untilConverged } from './hosts.ts'

const HOSTS = ['h1', 'h2', 'h3']
const LARGE_BYTES = 1_000_000
const directory = temporaryDirectory('peer-web-clients')
const file = (name: string) => join(directory, name)
let lab: Lab

const addressesOfH2 = () => [...lab.host('h2').published, ...lab.host('h2').published6.map((one) => `[${one}]`)]
const pidOf = (host: string) => Number(readFileSync(file(`${host}.pid`), 'utf8'))

/** `/loop` proxies to h2 without any guard, as a site does whose certbot runs on one node. */
async function startNginx(host: string): Promise<void> {
  writeFileSync(
    file(`${host}.conf`),
    `daemon off; master_process off; pid ${file(`${host}.pid`)}; error_log ${file('error.log')}; events { }
    http {
      access_log off;
      server {
        listen 80; listen [::]:80; listen 9000; listen [::]:9000;
        location / { return 200 ${host}; }
        location /large { root ${directory}; }
        location /loop { access_log ${file('loop.log')}; proxy_pass http://${addressesOfH2()[0]}; }
      }
    }`,
  )
  const container = host === 'h1' ? ['sh', join(import.meta.dirname, 'container.sh')] : []
  lab.spawn(host, [...container, 'nginx', '-e', file('error.log'), '-c', file(`${host}.conf`)], 'ignore')
  await untilPasses(() => pidOf(host))
}

async function stopNginx(host: string): Promise<void> {
  process.kill(pidOf(host))
  await untilPasses(() => expect(existsSync(file(`${host}.pid`))).toBe(false))
}

/** Returns the body and the status at each address of h2. The status of a failed connection is 000. */
async function callH2(client: string, path = '/'): Promise<string[]> {
  const [host, prefix] = client === 'container' ? ['h1', `nsenter -n -t ${pidOf('h1')}`] : [client, '']
  const urls = addressesOfH2().map((address) => `http://${address}${path}`)
  const output = await sh(lab, host, `${prefix} curl -gs -m 100 -w ' %{http_code}\\n' ${urls.join(' ')} || true`)
  return output.trimEnd().split('\n')
}

const atBoth = (result: string) => [result, result]

describe.each(['bpf', 'tun'] as const)('with datapath %s', { tags: 'long' }, (datapath) => {
  const name = uniqueName()

  beforeAll(async () => {
    const options = { network: 'provider', segments: 1, hostsPerSegment: 3, family: 'both' } as const
    const overrides = onEveryHost(options, {
      services: [
        { protocol: 'tcp', port: 80 },
        { protocol: 'tcp', port: 9000, nodes: ['h2', 'h3'] },
      ],
    })
    lab = await labUp({ name, ...options, datapath, servers: false, daemons: false, overrides })
    await sh(lab, 'h1', 'sysctl -qw net.ipv4.conf.all.rp_filter=1')
    for (const host of HOSTS) await startNginx(host)
    for (const host of HOSTS) await lab.startDaemon(host)
    await untilConverged(lab, HOSTS)
  })
  afterAll(async () => {
    for (const host of HOSTS) if (existsSync(file(`${host}.pid`))) await stopNginx(host)
    await labDown(name)
  })

  test('a drained node is reached', async () => {
    await dprJson(lab, 'h2', 'node', 'drain')
    await untilConverged(lab, HOSTS)
    for (const client of ['container', 'h1']) expect(await callH2(client), client).toEqual(atBoth('h2 200'))
    await dprJson(lab, 'h2', 'node', 'undrain')
  })

  test('a third node serves the web port from the first moment of a deploy, and no other port', async () => {
    const [started, ended] = [file(`${name}.started`), file(`${name}.ended`)]
    const command = `touch ${started}; until [ -e ${ended} ]; do sleep 0.1; done`
    const deploy = lab.exec('h2', ['dpr', 'node', 'deploy', '--', 'sh', '-c', command], { timeoutMs: 600_000 })
    await untilPasses(() => expect(existsSync(started)).toBe(true))
    expect(await callH2('container')).toEqual(atBoth('h3 200'))
    expect(await callH2('container', ':9000')).toEqual(atBoth('h2 200'))

    await stopNginx('h2')
    for (const client of ['container', 'h1']) {
      expect(await callH2(client), client).toEqual(atBoth('h3 200'))
      expect(await callH2(client, ':9000'), client).toEqual(atBoth(' 000'))
    }
    await startNginx('h2')
    writeFileSync(ended, '')
    expect((await deploy).code).toBe(0)
    expect(await callH2('container')).toEqual(atBoth('h2 200'))
  })

  if (datapath === 'bpf')
    test("the caller's node serves through DNAT if no other node can", async () => {
      const [started, ended] = [file(`${name}.started-again`), file(`${name}.ended-again`)]
      const command = `touch ${started}; until [ -e ${ended} ]; do sleep 0.1; done`
      await dprJson(lab, 'h3', 'node', 'drain')
      await untilConverged(lab, HOSTS)
      const argv = ['dpr', 'node', 'deploy', '--service', 'tcp/80', '--', 'sh', '-c', command]
      const deploy = lab.exec('h2', argv, { timeoutMs: 600_000 })
      await untilPasses(() => expect(existsSync(started)).toBe(true))
      for (const client of ['container', 'h1']) expect(await callH2(client), client).toEqual(atBoth('h1 200'))

      writeFileSync(file('large'), 'x'.repeat(LARGE_BYTES))
      for (const address of addressesOfH2())
        expect(Number(await sh(lab, 'h1', `curl -gs -m 100 http://${address}/large | wc -c`))).toBe(LARGE_BYTES)

      // Without Docker's proxy, local clients are masqueraded. Any change of the rules rewrites DPR's table.
      const hook = (name: string, rule: string) =>
        sh(lab, 'h1', `nft 'table inet site { chain ${name.split(' ')[2]} { type ${name} priority 0; ${rule}; }; }'`)
      await hook('nat hook postrouting', 'fib saddr type local oifname docker0 masquerade')
      for (const client of ['container', 'h1']) expect(await callH2(client), client).toEqual(atBoth('h1 200'))

      await hook('filter hook forward', 'iif lo drop')
      expect(await callH2('container'), 'blocked in FORWARD').toEqual(atBoth('h2 200'))

      const server = `http.createServer((_, response) => response.end('proxy')).listen(80, () => console.log())`
      const proxy = lab.spawn('h1', [process.execPath, '-e', server])
      await once(proxy.stdout!, 'data')
      await stopNginx('h2')
      await untilPasses(async () =>
        expect((await lab.status('h2')).checks.map(({ health }) => health)).not.toContain('healthy'),
      )
      expect(await callH2('container'), 'blocked, with a proxy').toEqual(atBoth('proxy 200'))
      proxy.kill()
      await startNginx('h2')
      await sh(lab, 'h1', 'nft delete table inet site')

      writeFileSync(ended, '')
      expect((await deploy).code).toBe(0)
      await dprJson(lab, 'h3', 'node', 'undrain')
    })

  test('proxies that forward to a stopped server end with an error', async () => {
    await stopNginx('h2')
    await eventually(
      'the calls after the health check has failed',
      () => callH2('container'),
      (results) => results.every((result) => result === 'h3 200'),
    )
    writeFileSync(file('loop.log'), '')
    const url = `http://${lab.host('h3').published[0]}/loop`
    expect(await sh(lab, 'client', `curl -s -m 100 -o /dev/null -w '%{http_code}' ${url}`)).toBe('502')
    const requests = () => readFileSync(file('loop.log'), 'utf8').split('\n').length - 1
    await untilPasses(() => expect(requests()).toBeGreaterThan(1))
    expect(requests()).toBeLessThanOrEqual(OPEN_MAX + 1)
  })
})
