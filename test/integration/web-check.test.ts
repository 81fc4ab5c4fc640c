/**
 * The implied checks of a file from `dpr init`, in node-IP mode, with an application behind real nginx and Caddy. Port 80 redirects,
 * port 443 is nginx with a default site beside the application's, and port 8443 is Caddy, which needs a server name.
 */
import type { ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { runOk } from '../../lab/command.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { loadConfig } from '../../node/base/config/config.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { canRunCaddy, makeCertificate, nginxCommand, startCaddySite } from './matrix/servers.ts'
import { startProcess } from './matrix/site.ts'
import { GETS } from './nginx.ts'

const HOSTS = ['h1', 'h2']
const SITE = 'www.example'
const APPLICATION = '127.0.0.1:9000'
const TLS_PORTS = canRunCaddy() ? [443, 8443] : [443]
const name = uniqueName()
const directory = temporaryDirectory('web-check')
const applications = new Map<string, ChildProcess>()
let lab: Lab

beforeAll(async () => {
  const ports = [80, ...TLS_PORTS].map((port) => `tcp/${port}`).join(',')
  const dpr = join(import.meta.dirname, '../../cli/dpr')
  await runOk([dpr, 'init', '--dir', directory, '--name', 'h1', '--node-address', '10.1.0.1', '--services', ports])
  const { services } = loadConfig({ file: join(directory, 'config.yaml'), env: {}, flags: {} })
  const overrides = Object.fromEntries(
    HOSTS.map((host) => [host, { services, policy: { name: 'ring', slowStartMs: 0 } }]),
  )
  lab = await labUp({ name, network: 'provider', segments: 1, hostsPerSegment: 2, servers: false, overrides })
  for (const host of HOSTS) await startServers(host)
})
afterAll(() => labDown(name))

async function startServers(host: string): Promise<void> {
  const { cert, key } = await makeCertificate(lab, host, SITE)
  const tls = `ssl_certificate ${cert}; ssl_certificate_key ${key};`
  const sites = [
    'server { listen 80; return 301 https://$host$request_uri; }',
    `server { listen 443 ssl default_server; ${tls} return 200 default; }`,
    `server { listen 443 ssl; ${tls} server_name ${SITE}; error_log /dev/null;
      location / { proxy_pass http://${APPLICATION}; } }`,
  ]
  startApplication(host)
  startProcess(lab, host, nginxCommand(lab.paths(host).work, 'nginx', sites))
  const caddySite = `${SITE}:8443 {\ntls ${cert} ${key}\nreverse_proxy ${APPLICATION}\n}`
  if (canRunCaddy()) await startCaddySite(lab, host, caddySite)
}

function startApplication(host: string): void {
  const site = `server { listen ${APPLICATION}; return 200 "${host}\\n"; }`
  applications.set(host, startProcess(lab, host, nginxCommand(lab.paths(host).work, 'application', [site])))
}

/** Waits until h2's checks have these results, and clients of both nodes are answered by exactly these hosts. */
async function expectSite(overTls: RegExp, answering: readonly string[]): Promise<void> {
  const results = async () =>
    (await lab.status('h2')).checks.map(({ service, health, answer }) => `${service} ${health} ${answer}`)
  const isExpected = (result: string) =>
    result.startsWith('tcp/80 ') ? result.endsWith('healthy status 301') : overTls.test(result)
  await eventually('checks of h2', results, (all) => all.length > TLS_PORTS.length && all.every(isExpected))
  for (const port of TLS_PORTS) {
    const isSettled = (all: string[][]) => all.every((names) => names.join() === answering.join())
    const ask = () => Promise.all(HOSTS.map((entry) => answersAt(entry, port)))
    await eventually(`answers on port ${port}`, ask, isSettled)
    expect(await ask(), `port ${port}`).toEqual([answering, answering])
  }
}

async function answersAt(entry: string, port: number): Promise<string[]> {
  const urls = Array.from({ length: 12 }, () => `https://${SITE}:${port}/`)
  const resolve = ['--resolve', `${SITE}:${port}:${lab.host(entry).published[0]}`]
  const argv = [...GETS, '--http1.1', '-kf', '-w', '%{onerror}failed\n', ...resolve, ...urls]
  const { stdout } = await lab.exec('client', argv, { timeoutMs: 130_000 })
  return [...new Set(stdout.trim().split('\n'))].toSorted()
}

it('a working site is healthy on all ports', async () => {
  await expectSite(/healthy status 200$/u, HOSTS)
})

it('a node whose application has died gets no clients until it is back', async () => {
  applications.get('h2')!.kill('SIGKILL')
  await expectSite(/failing status 502$/u, ['h1'])
  startApplication('h2')
  await expectSite(/healthy status 200$/u, HOSTS)
})

it('a node whose application hangs gets no clients until it is back', async () => {
  const application = applications.get('h2')!
  application.kill('SIGSTOP')
  try {
    await expectSite(/failing no response/u, ['h1'])
  } finally {
    application.kill('SIGCONT')
  }
  await expectSite(/healthy status 200$/u, HOSTS)
})
