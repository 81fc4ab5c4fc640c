/**
 * A node's firewall rejects one client of a service with affinity, as fail2ban does. The node's other clients must stay
 * on it. The blocked IPv6 client changes its address within its /64.
 */
import { isIPv6 } from 'node:net'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'

const HOSTS = ['h1', 'h2', 'h3']
/** Enough that each node has several clients, whatever the hash key. */
const CLIENTS = 90
/** Starts a request from each source address, `gapMs` apart. Prints the nodes that responded. */
const REQUESTS = `
const [host, gapMs, timeoutMs, ...sources] = process.argv.slice(1)
const request = (localAddress, i) => new Promise((resolve) => setTimeout(() => {
  const options = { host, localAddress, agent: false, signal: AbortSignal.timeout(+timeoutMs) }
  require('node:http').get(options, (response) => resolve(response.resume().headers['x-dpr-host'])).on('error', () => resolve('lost'))
}, i * gapMs))
Promise.all(sources.map(request)).then((names) => console.log(names.join(' ')))`

describe.each([
  { name: 'node-IP mode', spec: { network: 'provider' }, victim: 'h2', family: 4 },
  { name: 'the entry node, with the TUN datapath', spec: { datapath: 'tun' }, victim: 'h1', family: 6 },
] as const)('$name, IPv$family', ({ spec, victim, family }) => {
  const name = `blocked${process.pid}`
  let lab: Lab

  async function run(node: string, script: string): Promise<void> {
    const { code, stderr } = await lab.exec(node, ['sh', '-ec', script])
    expect(code, stderr).toBe(0)
  }

  beforeAll(async () => {
    const services = [{ protocol: 'tcp', port: 80, affinity: 'client' }]
    const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services }]))
    lab = await labUp({ name, segments: 1, hostsPerSegment: 3, family: 'both', overrides, ...spec })
    await run('router', `ip route add 10.8.0.0/24 via ${CLIENT_ADDRESS}`)
    await run('router', `ip route add 2001:db8:100::/48 via ${CLIENT_ADDRESS_IPV6}`)
    await run('client', 'ip route add local 10.8.0.0/24 dev lo; ip route add local 2001:db8:100::/48 dev lo')
    await run('client', 'sysctl -qw net.ipv6.ip_nonlocal_bind=1')
  })
  afterAll(() => labDown(name))

  it('one blocked client moves no other client, but a fault for all ejects the node', async () => {
    const h1 = lab.host('h1')
    const address = [...h1.published, ...h1.published6, h1.address].find((one) => isIPv6(one) === (family === 6))!
    const sourceOf = (client: number, host = 1) =>
      family === 4 ? `10.8.0.${client + 1}` : `2001:db8:100:${client.toString(16)}::${host}`
    const request = async (sources: readonly string[], gapMs: number, timeoutMs = 120_000): Promise<string[]> => {
      const argv = [process.execPath, '-e', REQUESTS, address, String(gapMs), String(timeoutMs), ...sources]
      return (await lab.exec('client', argv, { timeoutMs: 240_000 })).stdout.trim().split(' ')
    }
    const reject = (match: string) =>
      run(
        victim,
        `nft 'table inet fault { chain c { type filter hook input priority 0; iif != lo tcp dport 80 ${match} reject; }; }'`,
      )
    onTestFinished(() => run(victim, `nft 'table inet fault; delete table inet fault'`))
    const ejected = async () => (await lab.status('h1')).ejections.filter((one) => one.family === `ipv${family}`)

    const all = Array.from({ length: CLIENTS }, (_, client) => client)
    const survey = () =>
      request(
        all.map((client) => sourceOf(client)),
        0,
      )
    const backends = await eventually('clients on all nodes', survey, (names) => new Set(names).size === HOSTS.length)
    const [blocked, ...others] = all.filter((client) => backends[client] === victim)
    const othersSources = others.map((client) => sourceOf(client))
    await reject(family === 4 ? `ip saddr ${sourceOf(blocked!)}` : `ip6 saddr ${sourceOf(blocked!, 0)}/64`)
    const retries = Array.from({ length: 40 }, (_, i) => sourceOf(blocked!, i + 1))
    expect(new Set(await request(retries, 100, 1_500))).toEqual(new Set(['lost']))
    expect(new Set(await request(othersSources, 0))).toEqual(new Set([victim]))
    expect(await ejected()).toEqual([])

    await reject(`meta nfproto ipv${family}`)
    const ejectedAfterRequests = () =>
      request(
        all.map((client) => sourceOf(client)),
        30,
        1_500,
      ).then(ejected)
    const [ejection] = await eventually('an ejection', ejectedAfterRequests, ({ length }) => length > 0)
    expect(ejection!.node).toBe(victim)
  })
})
