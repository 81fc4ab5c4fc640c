/**
 * Backend servers fail while their daemons keep running: a server is killed, returns 500, hangs, or closes one of two
 * ports. Three nodes run real servers with HTTP and HTTPS health checks. The tests check where new connections go and
 * that other clients are unaffected.
 */
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { expectBackends } from './backends.ts'
import { logLines, sh, writeConfig } from './hosts.ts'
import { countNames, GETS } from './nginx.ts'
import { eventually, FailedConnection } from '../patience.ts'

const NAME = `health${process.pid}`
/** A check that timed out on a busy machine would restart the slow start. */
const CHECK = { type: 'http', intervalMs: 500, timeoutMs: 5_000 }
const SERVICES = [
  { protocol: 'tcp', port: 80, check: CHECK },
  { protocol: 'tcp', port: 8443, check: { type: 'https', insecure: true, intervalMs: 1_000, timeoutMs: 30_000 } },
  // Without a check, no socket scan sees a connection on this port.
  { protocol: 'tcp', port: 8081, check: 'none' },
]
const HOSTS = ['h1', 'h2', 'h3']
const RAMP_MS = 20_000
let lab: Lab

beforeAll(async () => {
  const mine = { services: SERVICES, policy: { name: 'ring', slowStartMs: 0 } }
  lab = await labUp({
    name: NAME,
    segments: 1,
    hostsPerSegment: 3,
    server: `exec ${process.execPath} ${join(import.meta.dirname, 'faulty-server-main.ts')}`,
    overrides: Object.fromEntries(HOSTS.map((host) => [host, mine])),
  })
  for (const host of HOSTS) await seenHealthy(host, { 'tcp/80': 'healthy', 'tcp/8443': 'healthy' })
})
afterAll(() => labDown(NAME))

/** Waits until every host says this of the services of `member`. */
async function seenHealthy(member: string, wanted: Record<string, string>): Promise<void> {
  const look = async () => {
    const views = await Promise.all(HOSTS.map((host) => lab.peers(host)))
    return views.map((peers) => {
      const services = peers.find(({ name }) => name === member)?.services ?? []
      return Object.fromEntries(services.map(({ service, health }) => [service, health]))
    })
  }
  const isWanted = (view: Record<string, string>) => Object.entries(wanted).every(([name, as]) => view[name] === as)
  await eventually(`health of ${member}`, look, (views) => views.every(isWanted))
}

/** Sends HTTPS requests on new connections, all of which must succeed. @returns the nodes that served them */
async function httpsResponses(address: string): Promise<string[]> {
  const urls = Array.from({ length: 12 }, () => `https://${address}:8443/`)
  const argv = [...GETS, '-k', '--fail-early', ...urls]
  const { code, stdout, stderr } = await lab.exec('client', argv, { timeoutMs: 120_000 })
  if (code !== 0) throw new FailedConnection(`GETs to ${address}:8443: ${stderr.trim()}`)
  return stdout.trim().split('\n')
}

/** Share of new connections at the address of h1 that a host serves. */
async function shareOf(host: string): Promise<number> {
  const names = await countNames(lab, lab.host('h1').published[0]!, 60)
  return (names[host] ?? 0) / 60
}

/** Checks that new connections to every VIP succeed, and go to exactly these nodes. */
async function onlyAnswer(port: 80 | 8443, hosts: readonly string[]): Promise<void> {
  for (const address of lab.hosts.flatMap(({ published }) => published)) {
    await expectBackends(lab, { address, port }, hosts, port === 80 ? undefined : () => httpsResponses(address))
  }
}

function moodOf(host: string, mood: string): void {
  writeFileSync(join(lab.paths(host).work, 'mood'), mood)
}

/** Sends a slow request to the VIP of h1, and returns when the response headers have named the backend node. */
async function slowRequest(ms: number) {
  const url = `http://${lab.host('h1').published[0]!}/hold?ms=${ms}`
  const curl = lab.spawn('client', ['curl', '-sS', '--connect-timeout', '30', '-o', '/dev/null', '-D', '-', url])
  const isComplete = once(curl, 'exit').then(([code]) => code === 0)
  for await (const line of createInterface(curl.stdout!)) {
    const host = /^x-dpr-host: (\w+)/u.exec(line)?.[1]
    if (host !== undefined) return { host, isComplete, isOpen: () => curl.exitCode === null }
  }
  throw new FailedConnection(`no response from ${url}`)
}

describe('a node whose server', () => {
  it('resets connections at once does not count them as load', async () => {
    const urls = Array.from({ length: 6 }, () => `http://${lab.host('h1').published[0]!}:8081/`)
    const { stderr } = await lab.exec('client', ['curl', '-sS', ...urls])
    expect(stderr.match(/reset by peer/gu)).toHaveLength(urls.length)
    // The daemon learns of short flows with a delay, so the first counts are 0 in any case.
    await sleep(1_500)
    const flows = () => Promise.all(HOSTS.map(async (host) => (await lab.status(host)).activeFlows))
    await eventually('flows', flows, (now) => now.every((count) => count === 0))
  })

  it('is killed gets no new connections, and peers serve its VIP without client errors', async () => {
    await onlyAnswer(80, HOSTS)
    const requests = await Promise.all(Array.from({ length: 9 }, () => slowRequest(12_000)))
    expect(new Set(requests.map(({ host }) => host))).toEqual(new Set(HOSTS))
    // Earlier lines are left out: at a start the first look at a server may come before it can answer.
    const logged = logLines(lab, 'h2').length
    await lab.killServer('h2')
    await seenHealthy('h2', { 'tcp/80': 'refused', 'tcp/8443': 'refused' })
    await onlyAnswer(80, ['h1', 'h3'])
    await onlyAnswer(8443, ['h1', 'h3'])
    const status = await eventually(
      'h2 announces, and keeps nothing',
      () => lab.status('h2'),
      ({ announces, localLimit }) => announces.length > 0 && localLimit === 0,
    )
    expect(status.announces).toEqual(lab.host('h2').published)
    expect(status.checks).toContainEqual(
      expect.objectContaining({ service: 'tcp/80', health: 'refused', why: 'connection refused', tested: true }),
    )
    const said = logLines(lab, 'h2').slice(logged)
    expect(said.find(({ event }) => event === 'health')).toMatchObject({ to: 'refused', level: 'warn' })
    // Only the requests that h2 itself was serving may break.
    for (const { host, isComplete } of requests) if (host !== 'h2') expect(await isComplete, host).toBe(true)
  })

  it('recovers is ramped up, and at first gets only a small share of the excess load of h1', async () => {
    const policy = (...words: string[]) => lab.exec('h1', ['dpr', 'policy', 'set', ...words])
    const exact = ['--tolerance', '0', '--z', '0', '--min-load', '0']
    await policy('above-average', ...exact, '--slow-start-ms', String(RAMP_MS))
    try {
      // The requests last longer than anything in this test; the lab ends them. They begin one by one: all at once, they would
      // have begun before h3 says its load.
      const requests = []
      for (let i = 0; i < 30; i++) {
        requests.push(await slowRequest(3_600_000))
        await sleep(400)
      }
      const flows = async () =>
        (await Promise.all(['h1', 'h3'].map((host) => lab.status(host)))).map((now) => now.activeFlows)
      // The average with h2 will be ten.
      await eventually('flows', flows, (now) => Math.min(...now) >= 12)
      const startedMs = performance.now()
      await lab.startServer('h2')
      await seenHealthy('h2', { 'tcp/80': 'healthy' })
      // A node gets at most two thirds of the new connections. On a slow machine, the first sample comes later in the ramp.
      const first = await shareOf('h2')
      expect(first).toBeLessThan(0.25 + (performance.now() - startedMs) / RAMP_MS)
      const shares = [first]
      const sample = async () => shares[shares.push(await shareOf('h2')) - 1]!
      await eventually('share of h2', sample, (share) => share >= 0.55, { everyMs: 1_000 }).catch(
        async (cause: unknown) => {
          const { localLimit, activeFlows, warnings } = await lab.status('h1')
          const state = {
            localLimit,
            activeFlows,
            warnings,
            shares: shares.map((share) => Math.round(100 * share)),
            peers: await lab.peers('h1'),
          }
          throw new Error(JSON.stringify(state), { cause })
        },
      )
      expect(requests.filter(({ isOpen }) => !isOpen())).toEqual([])
    } finally {
      await policy('ring', '--slow-start-ms', '0')
    }
    await seenHealthy('h2', { 'tcp/80': 'healthy', 'tcp/8443': 'healthy' })
    await onlyAnswer(80, HOSTS)
  })

  it.each(['500', 'hang'])('fails with %s gets no new connections until it is healthy', async (mood) => {
    moodOf('h3', mood)
    await seenHealthy('h3', { 'tcp/80': 'failing', 'tcp/8443': 'healthy' })
    await onlyAnswer(80, ['h1', 'h2'])
    // The other port is another service.
    await onlyAnswer(8443, HOSTS)
    moodOf('h3', 'well')
    await seenHealthy('h3', { 'tcp/80': 'healthy' })
    await onlyAnswer(80, HOSTS)
  })

  it('closes one port loses only that service', async () => {
    const file = join(lab.paths('h1').work, 'deaf-8443')
    writeFileSync(file, '')
    await seenHealthy('h1', { 'tcp/80': 'healthy', 'tcp/8443': 'refused' })
    await onlyAnswer(8443, ['h2', 'h3'])
    await onlyAnswer(80, HOSTS)
    rmSync(file)
    await seenHealthy('h1', { 'tcp/8443': 'healthy' })
  })
})

it('a reload switches to a check program, to a check of another port and to a UDP check', async () => {
  const { work, config } = lab.paths('h2')
  const checkWith = async (check: object): Promise<void> => {
    writeConfig(lab, 'h2', config, { services: [{ protocol: 'tcp', port: 80, check }, SERVICES[1]] })
    await sh(lab, 'h2', 'dpr node reload')
  }
  const ready = join(work, 'ready')
  await checkWith({ type: 'program', command: '/usr/bin/test', args: ['-e', ready], timeoutMs: 30_000 })
  await seenHealthy('h2', { 'tcp/80': 'failing' })
  await onlyAnswer(80, ['h1', 'h3'])
  writeFileSync(ready, '')
  await seenHealthy('h2', { 'tcp/80': 'healthy' })
  await checkWith({ type: 'udp', port: 9, send: 'ping' })
  await seenHealthy('h2', { 'tcp/80': 'failing' })
  await checkWith({ type: 'tcp', port: 8443 })
  await seenHealthy('h2', { 'tcp/80': 'healthy' })
  await onlyAnswer(80, HOSTS)
})
