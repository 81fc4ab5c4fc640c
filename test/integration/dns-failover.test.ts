/**
 * DNS failover for nodes whose addresses cannot fail over. The addresses of the live nodes are sent to a name server
 * and to a hook.
 */
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { powerOff } from '../../lab/power.ts'
import { CLIENT_ADDRESS } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { startNameServer, type NameServer } from './name-servers.ts'
import { metric } from './hosts.ts'

const name = `names${process.pid}`
const HOSTS = ['h1', 'h2', 'h3'] as const
/**
 * Program that asks the name server again and again, and writes a line for each answer that differs from the one before, with the
 * time.
 */
const WATCH = `
const resolver = new (require('node:dns').promises.Resolver)({ timeout: 1000, tries: 1 })
resolver.setServers(['${CLIENT_ADDRESS}'])
let last
const look = async () => {
  const text = await resolver.resolve4('www.example.org').then((found) => found.sort().join(' '), ({ code }) => code)
  if (text !== last) console.log(Date.now() + ' ' + text)
  last = text
  setTimeout(look, 200)
}
look()`

const directory = mkdtempSync(join(tmpdir(), 'dpr-names-'))
const file = (name: string) => join(directory, name)
let lab: Lab
let server: NameServer | undefined
let said = ''

beforeAll(async () => {
  const hook = file('hook')
  writeFileSync(hook, `#!/bin/sh\necho "$DPR_HOOK $DPR_NODE: $*" >> ${file('told')}\n`)
  chmodSync(hook, 0o755)
  const names = {
    server: CLIENT_ADDRESS,
    zone: 'example.org',
    records: ['www.example.org'],
    ttlSeconds: 5,
    keyFile: file('bind/dpr.key'),
  }
  const overrides = Object.fromEntries(
    HOSTS.map((host) => [host, { names, hooks: { names: hook }, publishNodeAddress: true }]),
  )
  // Each host has a segment for itself.
  lab = await labUp({ name, segments: 3, hostsPerSegment: 1, overrides })
  const into = ['ip', 'netns', 'exec', lab.namespace('client')]
  server = await startNameServer('BIND', {
    directory: file('bind'),
    address: CLIENT_ADDRESS,
    network: '10.0.0.0/8',
    into,
  })
  chmodSync(server.keyFile, 0o600)
  const watch = lab.spawn('client', [process.execPath, '-e', WATCH])
  watch.stdout!.on('data', (bytes: Buffer) => (said += bytes.toString()))
})
afterAll(async () => {
  await server?.stop()
  await labDown(name)
  rmSync(directory, { recursive: true })
})

/** VIPs, which nobody else on their segment can take over, and the hosts’ own. */
const addressesOf = (hosts: readonly string[]) => [
  ...hosts.map((host) => lab.host(host).published[0]!),
  ...hosts.map((host) => lab.host(host).address),
]

/**
 * Waits until the name and the hook’s last words have the addresses of these hosts.
 * @returns the time at which the name had them
 */
async function untilNamed(hosts: readonly string[]): Promise<number> {
  const wanted = addressesOf(hosts)
  const last = () => said.trimEnd().split('\n').at(-1) ?? ''
  const line = await eventually(
    `the name has ${hosts.join()}`,
    last,
    (text) => /(?<= ).*/u.exec(text)?.[0] === wanted.toSorted().join(' '),
  )
  const told = () => readFileSync(file('told'), 'utf8').trimEnd().split('\n').at(-1)!
  await eventually(`the hook has ${hosts.join()}`, told, (text) => /(?<=: ).*/u.exec(text)?.[0] === wanted.join(' '))
  return Number.parseInt(line)
}

async function notifier(): Promise<string> {
  const flags = await Promise.all(HOSTS.map((host) => metric(lab, host, 'dpr_names_teller{to="server"}')))
  const updaters = HOSTS.filter((_, i) => flags[i] === 1)
  expect(updaters).toHaveLength(1)
  return updaters[0]!
}

it('removes and restores the DNS record of a failed node, even if that node is the DNS updater', async () => {
  await untilNamed(HOSTS)
  const first = await notifier()
  const killedMs = Date.now()
  await lab.killHost(first)
  const rest = HOSTS.filter((host) => host !== first)
  console.log(`the name has lost a dead host after ${(await untilNamed(rest)) - killedMs} ms`)
  await lab.restoreHost(first)
  await untilNamed(HOSTS)
})

it('dpr doctor queries the name server', async () => {
  const command = ['dpr', 'doctor', '--config', lab.paths('h1').config, '--json']
  const { stdout } = await lab.exec('h1', command)
  expect(JSON.parse(stdout)).toContainEqual({
    check: 'names',
    status: 'ok',
    found: expect.stringMatching(/dpr\.key may change www\.example\.org, which holds 10\.1\.0\.1, /u),
  })
})

it('dpr status shows the record and its updater on every node', async () => {
  const row = new RegExp(`DNS www.example.org +holds 10.1.0.1, [^]*updated\\s+by\\s+${await notifier()}`, 'u')
  for (const host of HOSTS) {
    await eventually(
      `status of ${host}`,
      async () => (await lab.exec(host, ['dpr', 'status'])).stdout,
      (text) => row.test(text),
    )
  }
})

it('warns while the name server is down, and resumes updates afterwards', async () => {
  const host = await notifier()
  await server!.stop()
  const warnings = async () => (await lab.status(host)).warnings.join('\n')
  const [dead] = HOSTS.filter((one) => one !== host)
  await powerOff(lab, dead!)
  await eventually('the warning', warnings, (text) => /the name server 10\.9\.0\.9:53 cannot be reached/u.test(text))
  await server!.start()
  await untilNamed(HOSTS.filter((one) => one !== dead))
  await eventually('no warning', warnings, (text) => !text.includes('the name server'))
})

it('dpr node stop --wait-for-dns stops the node after its IP has left the record', async () => {
  const [stopping, ...rest] = HOSTS.filter((host) => lab.daemonRunning(host))
  const { code, stdout } = await lab.exec(stopping!, ['dpr', 'node', 'stop', '--wait-for-dns', '--dns-ttl', '1s'], {
    timeoutMs: 300_000,
  })
  expect([code, stdout]).toEqual([0, expect.stringMatching(/to leave DNS\nremoved from DNS[^]*daemon stopped/u)])
  await untilNamed(rest)
})
