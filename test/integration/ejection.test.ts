/**
 * Outlier ejection in real clusters, at about 100 new connections a second. The fault is a firewall rule that matches only the
 * client, so health checks and path probes keep passing. Times are printed, not asserted: they depend on the machine.
 *
 * `EJECTION_MODES=floating-vip,anycast,hash` runs other modes. firewall.test.ts has an ejection in floating-VIP mode.
 */
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { flood } from '../../lab/bench/hosts/flood.ts'
import type { Lab } from '../../lab/lab.ts'
import { ProbeClient } from '../../lab/load/clients.ts'
import { CLIENT_ADDRESS, type LabSpecOptions } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { EventJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { eventually } from '../patience.ts'

const MODES: Record<string, { address: string; spec: LabSpecOptions }> = {
  'node-ip': { address: '10.1.0.1', spec: { network: 'provider' } },
  'floating-vip': { address: '10.1.0.101', spec: {} },
  anycast: { address: '10.99.0.1', spec: { arrivals: 'anycast' } },
  hash: { address: '10.1.0.101', spec: { policy: 'hash' } },
}
const CONNECT_EVERY_MS = 9
/** Long enough for several SYN retransmissions on a busy machine. */
const CLIENT_TIMEOUT_MS = 40_000
const PATIENCE = { withinMs: 120_000, everyMs: 200 }

describe.each((process.env['EJECTION_MODES'] ?? 'node-ip').split(','))('%s', (mode) => {
  const name = `eject${process.pid}`
  const { address, spec } = MODES[mode]!
  let lab: Lab

  beforeAll(async () => {
    lab = await labUp({ name, segments: 1, hostsPerSegment: 3, policy: 'ring', ...spec })
  })
  afterAll(() => labDown(name))

  async function run(node: string, argv: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await lab.exec(node, argv)
    expect(code, stderr).toBe(0)
    return stdout
  }

  /** Adds a drop rule. @returns a function that removes it */
  async function drop(node: string, hook: string, match: string): Promise<() => Promise<string>> {
    await run(node, ['nft', `table inet fault { chain c { type filter hook ${hook} priority 0; ${match} drop; }; }`])
    const repair = () => run(node, ['nft', 'table inet fault; delete table inet fault'])
    onTestFinished(async () => void (await repair()))
    return repair
  }

  async function startClient(): Promise<ProbeClient> {
    const client = new ProbeClient(lab, address, CONNECT_EVERY_MS, CLIENT_TIMEOUT_MS)
    onTestFinished(() => client.end())
    const hosts = () => new Set(client.attempts.slice(-100).map(({ host }) => host))
    await eventually('nodes that serve', hosts, ({ size }) => size === 3, PATIENCE)
    return client
  }

  async function events(type: string, sinceMs: number): Promise<EventJson[]> {
    const all = await controlGet<EventJson[]>(lab.paths('h1').socket, '/v1/events')
    return all.filter((event) => event.type === type && event.at >= sinceMs)
  }

  const untilEjections = (expected: readonly string[]) =>
    eventually(
      'ejections on h1',
      async () => (await lab.status('h1')).ejections.map(({ node, service, stage }) => `${node} ${service} ${stage}`),
      (found) => found.join() === expected.join(),
      PATIENCE,
    )

  it('a node that silently drops client traffic is ejected and later restored, and no connection fails', async () => {
    const client = await startClient()
    const repair = await drop('h2', 'input', `ip saddr ${CLIENT_ADDRESS} tcp dport 80 tcp flags syn`)
    const brokenMs = Date.now()
    await untilEjections(['h2 tcp/80 no-reply'])
    expect((await lab.status('h1')).warnings.join('\n')).toMatch(/h2 is ejected for tcp\/80 \(IPv4\).*no reply sent/u)
    const [ejected] = await events('ejected', brokenMs)
    // The clients that revealed the fault must be served while it lasts.
    const waiting = () => run('client', ['ss', '-Htn', 'state', 'syn-sent'])
    await eventually('waiting clients', waiting, (sockets) => sockets === '', PATIENCE)
    await repair()
    const repairedMs = Date.now()
    await untilEjections([])
    const [restored] = await events('restored', repairedMs)
    expect(restored!.why).toContain('succeed again')
    const isBack = () => client.attempts.some(({ host, startedMs }) => host === 'h2' && startedMs > restored!.at)
    await eventually('h2 serves', isBack, Boolean, PATIENCE)
    await client.end()
    const { attempts } = client
    const slowestMs = Math.round(Math.max(...attempts.map(({ atMs, startedMs }) => atMs - startedMs)))
    const rate = Math.round((1_000 * attempts.length) / (attempts.at(-1)!.atMs - attempts[0]!.startedMs))
    console.log(
      `${mode}: ejected after ${ejected!.at - brokenMs} ms, restored after ${restored!.at - repairedMs} ms; ` +
        `${attempts.length} connections at ${rate}/s, the slowest took ${slowestMs} ms`,
    )
    expect(attempts.filter(({ ok }) => !ok)).toEqual([])
  })

  it('10,000 spoofed SYNs per second and 10 % packet loss eject no node', async () => {
    const startedMs = Date.now()
    const client = await startClient()
    const order = { kind: 'syn', framesPerSecond: 10_000, seconds: 4, flows: 0, mustKeepRate: true } as const
    expect((await flood(lab, address, order, 'syn')).sent).toBeGreaterThan(10_000)
    await drop(
      'router',
      'forward',
      'tcp sport . tcp dport { 80 . 1024-65535, 1024-65535 . 80 } numgen random mod 10 == 0',
    )
    const count = client.attempts.length + 700
    await eventually('connections', () => client.attempts.length >= count, Boolean, PATIENCE)
    expect(
      client.attempts.slice(-700).some(({ atMs, startedMs }) => atMs - startedMs > 1_000),
      'SYNs were lost',
    ).toBe(true)
    expect(await events('ejected', startedMs)).toEqual([])
  })
})
