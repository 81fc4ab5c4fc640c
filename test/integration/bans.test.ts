/**
 * Bans and access lists on a two-node cluster. A ban at one node drops the client at every entry node, only on
 * service ports, until it expires or is lifted. Bans survive a crash of all daemons.
 */
import { once } from 'node:events'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6, SERVICE_PORT, urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { BansJson } from '../../node/base/schema/ban-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import type { TraceJson } from '../../node/base/schema/flow-api.ts'
import { eventually } from '../patience.ts'
import { untilConverged, dprJson, metric, sh, untilStatus, writeConfig } from './hosts.ts'
import { expectSurvival, openFlows } from './long-lived-flows.ts'

const NAME = `bans${process.pid}`
const HOSTS = ['h1', 'h2']
const OTHER_CLIENT = '10.9.0.10'
const OTHER_PORT = 8_080

let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, policy: 'ring', family: 'both' })
  await sh(lab, 'client', `ip address add ${OTHER_CLIENT}/24 dev eth0`)
})
afterAll(() => labDown(NAME))

type Outcome = 'served' | 'banned' | 'denied'

const isIpv6 = (address: string): boolean => address.includes(':')
const endpoint = (address: string, port: number): string => `${isIpv6(address) ? `[${address}]` : address}:${port}`
const curl = (client: string, url: string): string[] => ['curl', '-sSf', '-m', '120', '--interface', client, url]

async function dpr(host: string, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await lab.exec(host, ['dpr', ...args])
  return (stdout + stderr).trim()
}

/** What a host's datapath would do with a new connection. */
async function verdict(host: string, client: string, vip: string): Promise<Outcome> {
  const query = new URLSearchParams({ client, published: endpoint(vip, SERVICE_PORT) })
  const { reason } = (await controlGet<TraceJson>(lab.paths(host).socket, `/v1/trace?${query.toString()}`)).opening!
  return reason === 'banned' || reason === 'denied' ? reason : 'served'
}

/** Connects, and waits until the entry node has counted the dropped SYN. */
async function expectDrop(client: string, host: string, vip: string, reason: Outcome): Promise<void> {
  const drops = () => metric(lab, host, `dpr_packets_dropped_total{reason="${reason}"}`)
  const before = await drops()
  const child = lab.spawn('client', curl(client, urlOf(vip)), 'ignore')
  const exited = once(child, 'exit')
  await eventually(`drops at ${vip}`, drops, (count) => count > before || child.exitCode !== null)
  child.kill()
  expect(await exited, `${client} to ${vip}`).toEqual([null, 'SIGTERM'])
}

/** Waits until every datapath has the expected verdict, and then connects once through each entry node. */
async function expectEverywhere(client: string, outcome: Outcome): Promise<void> {
  const vipOf = (host: string): string => lab.host(host)[isIpv6(client) ? 'published6' : 'published'][0]!
  const verdicts = () => Promise.all(HOSTS.map((host) => verdict(host, client, vipOf(host))))
  await eventually(`verdicts for ${client}`, verdicts, (all) => all.every((one) => one === outcome))
  for (const host of HOSTS) {
    if (outcome !== 'served') await expectDrop(client, host, vipOf(host), outcome)
    else expect((await lab.exec('client', curl(client, urlOf(vipOf(host))))).stdout).toMatch(/^h\d/u)
  }
}

it('a ban drops new connections at every entry node, but no open connection, other port or other client', async () => {
  const vip = lab.host('h1').published[0]!
  const script = `require('http').createServer((_, r) => r.end('open')).listen(${OTHER_PORT}, () => console.log())`
  const server = lab.spawn('h1', [process.execPath, '-e', script])
  onTestFinished(() => void server.kill())
  await once(server.stdout!, 'data')
  const flows = openFlows(lab, vip, 6)
  await expectSurvival(flows)

  expect(await dpr('h2', 'ban', CLIENT_ADDRESS, '--reason', 'a test')).toBe(`${CLIENT_ADDRESS}/32 banned for 1.0 h`)
  await expectEverywhere(CLIENT_ADDRESS, 'banned')
  await expectEverywhere(OTHER_CLIENT, 'served')
  await expectEverywhere(CLIENT_ADDRESS_IPV6, 'served')
  expect((await lab.exec('client', curl(CLIENT_ADDRESS, `http://${vip}:${OTHER_PORT}/`))).stdout).toBe('open')
  await expectSurvival(flows)
  expect(await dpr('h1', 'bans')).toMatch(/^10\.9\.0\.9\/32 +\d+ min +h2 +a test$/mu)
})

it('an unban on another node reports a wider ban, and admits the client when both are lifted', async () => {
  await dpr('h1', 'ban', '10.9.0.8/31')
  expect(await dpr('h1', 'unban', CLIENT_ADDRESS)).toContain('the ban of 10.9.0.8/31 (set by h1) still covers it')
  expect(await dpr('h1', 'unban', '10.9.0.8/31')).toBe('10.9.0.8/31 unbanned')
  await expectEverywhere(CLIENT_ADDRESS, 'served')
})

it('a ban that covers a node is refused', async () => {
  expect(await dpr('h1', 'ban', '10.1.0.2')).toContain('E_BAN_REFUSED: 10.1.0.2/32 covers 10.1.0.2')
})

it('a ban expires', async () => {
  await dpr('h1', 'ban', CLIENT_ADDRESS, '--for', '2s')
  const look = () => controlGet<BansJson>(lab.paths('h1').socket, '/v1/bans')
  await eventually('bans', look, ({ bans }) => bans.length === 0)
  expect(await dpr('h1', 'events')).toContain(`banned ${CLIENT_ADDRESS}/32 for 2.0 s`)
  await expectEverywhere(CLIENT_ADDRESS, 'served')
})

it('allow admits only its own blocks and address families, and deny overrides allow', async () => {
  const configure = async (lists: object): Promise<void> => {
    for (const host of HOSTS) {
      writeConfig(lab, host, lab.paths(host).config, { services: [{ protocol: 'tcp', port: SERVICE_PORT, ...lists }] })
      await dprJson(lab, host, 'node', 'reload')
    }
  }
  await configure({ allow: ['10.9.0.0/24'], deny: [OTHER_CLIENT] })
  await expectEverywhere(OTHER_CLIENT, 'denied')
  await expectEverywhere(CLIENT_ADDRESS_IPV6, 'denied')
  await expectEverywhere(CLIENT_ADDRESS, 'served')
  await configure({})
  await expectEverywhere(OTHER_CLIENT, 'served')
})

it('IPv4 and IPv6 bans survive a crash of all daemons, and reach a node that was down', { tags: 'long' }, async () => {
  await lab.killDaemon('h2')
  await dpr('h1', 'ban', CLIENT_ADDRESS, '2001:db8:0:9::/64')
  await lab.killDaemon('h1')
  await lab.startDaemon('h1')
  await untilStatus(lab, 'h1', ({ steering }) => steering === 'on')
  expect(await verdict('h1', CLIENT_ADDRESS, lab.host('h1').published[0]!)).toBe('banned')
  await lab.startDaemon('h2')
  await untilConverged(lab, HOSTS)
  await expectEverywhere(CLIENT_ADDRESS, 'banned')
  for (const { name, published6 } of lab.hosts) await expectDrop(CLIENT_ADDRESS_IPV6, name, published6[0]!, 'banned')
})
