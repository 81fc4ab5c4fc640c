/** The reuse of TLS handshakes against real nginx, in node-IP mode. nginx's log shows how the check connects. */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { onEveryHost } from '../../lab/overrides.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { issue } from '../certificates.ts'
import { uniqueName } from '../lab/labs.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { sh, untilStatus } from './hosts.ts'
import { nginxCommand } from './matrix/servers.ts'
import { startProcess } from './matrix/site.ts'

const name = uniqueName()
const directory = temporaryDirectory('check-reuse')
const log = join(directory, 'access.log')
const LONG = { tags: 'long' } as const
let lab: Lab
let server: ChildProcess

beforeAll(async () => {
  const check = { type: 'web', timeoutMs: 10_000 }
  const services = [{ protocol: 'tcp', port: 443, check }]
  const options = { name, network: 'provider', segments: 1, hostsPerSegment: 1, servers: false } as const
  lab = await labUp({ ...options, overrides: onEveryHost(options, { services }) })
  serve(60)
})
afterAll(() => labDown(name))

function serve(daysLeft: number): void {
  server = startProcess(lab, 'h1', configure(daysLeft))
}

function configure(daysLeft: number): string[] {
  const files = issue(directory, 'www.example', [-90, daysLeft]).directory
  const site = `log_format use '$http_user_agent $http_connection $connection_requests';
    server { listen 443 ssl; ssl_certificate ${files}/cert; ssl_certificate_key ${files}/key;
      access_log ${log} use; return 200; }`
  const command = nginxCommand(lab.paths('h1').work, 'nginx', [site])
  // A reload needs the master process.
  const file = command.at(-1)!
  writeFileSync(file, readFileSync(file, 'utf8').replace('master_process off;', ''))
  return command
}

async function untilLogged(line: RegExp): Promise<void> {
  await untilPasses(async () => truncateSync(log))
  await untilPasses(async () => expect(readFileSync(log, 'utf8')).toMatch(line))
}

const untilKept = () => untilLogged(/dpr keep-alive [2-9]/u)
const untilFresh = () => untilLogged(/dpr close 1/u)

it.each(['client', 'h1'])('a failed TLS handshake from %s ends the reuse', LONG, async (from) => {
  await untilKept()
  await lab.exec(from, ['curl', '-m', '10', `https://${lab.host('h1').published[0]}/`])
  await untilFresh()
})

it('a kept connection does not hide a firewall rule for new connections', LONG, async () => {
  await untilKept()
  const chain =
    'chain input { type filter hook input priority 0; tcp dport 443 tcp flags == syn reject with tcp reset; }'
  await sh(lab, 'h1', `nft 'table inet test { ${chain}; }'`)
  await untilStatus(lab, 'h1', ({ checks }) => checks.every(({ health }) => health !== 'healthy'))
  await sh(lab, 'h1', 'nft delete table inet test')
})

it('a kept connection keeps no old worker after a reload, and does not block a deploy', LONG, async () => {
  const master = readFileSync(`${configure(70).at(-1)}.pid`, 'utf8').trim()
  const reload = `old=$(pgrep -P ${master}) && kill -HUP ${master} && while [ -e /proc/$old ]; do sleep 0.1; done`
  for (const command of [reload, `dpr node deploy --force -- sh -c '${reload}'`]) {
    await untilKept()
    await sh(lab, 'h1', command)
    await untilStatus(lab, 'h1', ({ checks }) => checks.every(({ health }) => health === 'healthy'))
  }
})

it('a host that may have containers reuses nothing', LONG, async () => {
  await untilKept()
  await sh(lab, 'h1', 'sysctl -qw net.ipv4.ip_forward=1')
  await untilFresh()
  await sh(lab, 'h1', 'sysctl -qw net.ipv4.ip_forward=0')
})

it('a drain ends the reuse, and it resumes after a restart', LONG, async () => {
  await untilKept()
  await sh(lab, 'h1', 'dpr node drain --force')
  await untilFresh()
  await sh(lab, 'h1', 'dpr node undrain')
  await lab.restartDaemon('h1')
  await untilKept()
})

it('the certificate of a restarted server is noticed', LONG, async () => {
  server.kill('SIGQUIT')
  await once(server, 'exit')
  serve(-1)
  await untilStatus(lab, 'h1', ({ conditions }) => conditions.some(({ code }) => code === 'response-changed'))
})
