/**
 * Outages that health checks and gossip miss must become conditions, and end with the repair. Each fault affects all
 * nodes, so that no failover can hide it. test/world/evidence.test.ts checks the delays in virtual time.
 */
import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { Condition } from '../../node/base/conditions/condition.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { FLOATING_IP } from './cloud-cluster.ts'
import { cloudCluster } from './floating-ip-traffic.ts'
import { sh, untilConverged, untilStatus } from './hosts.ts'

const HOSTS = ['h1', 'h2']
const VIP = '10.1.0.101'
const POLLING = { withinMs: 120_000, everyMs: 500 }

/** Starts five connections or UDP requests per second, until the test ends. @returns the number of UDP replies so far */
function startClient(lab: Lab, protocol: 'tcp' | 'udp', address: string, port: number): () => number {
  const attempt = {
    tcp: `const s = net.connect(${port}, '${address}', () => s.end()); setTimeout(() => s.destroy(), 4000)`,
    udp: `const s = dgram.createSocket('udp4', () => process.stdout.write('.'))
      s.send('x', ${port}, '${address}'); setTimeout(() => s.close(), 4000)`,
  }[protocol]
  const child = lab.spawn('client', [
    process.execPath,
    '-e',
    `setInterval(() => { ${attempt}; s.on('error', () => 0) }, 200)`,
  ])
  onTestFinished(() => void child.kill())
  let replies = 0
  child.stdout!.on('data', (dots: Buffer) => (replies += dots.length))
  return () => replies
}

/** Waits until a host reports the condition with this text, or, without a text, until none reports it. */
async function untilCondition(lab: Lab, hosts: string[], code: Condition['code'], text?: RegExp): Promise<void> {
  await eventually(
    `${code}: ${text ?? 'ended'}`,
    async () =>
      (await Promise.all(hosts.map((host) => lab.status(host)))).flatMap(({ conditions }) => conditions ?? []),
    (all) =>
      text ? all.some((one) => one.code === code && text.test(one.text)) : all.every((one) => one.code !== code),
    POLLING,
  )
}

function untilAnswering(lab: Lab, host: string, address: string): Promise<unknown> {
  const verdict = async () => (await lab.status(host)).evidence?.addresses.find((one) => one.address === address)
  return eventually(`${address} answers`, verdict, (one) => one?.state === 'answering', POLLING)
}

/** Drops the matching packets. @returns the repair, which also runs at the end of the test */
async function drop(lab: Lab, nodes: string[], hook: string, match: string): Promise<() => Promise<void>> {
  const nft = async (rules: string) => void (await Promise.all(nodes.map((node) => sh(lab, node, `nft '${rules}'`))))
  const repair = () => nft('flush table ip fault')
  await nft(`table ip fault { chain ${hook} { type filter hook ${hook} priority -400; ${match} drop; }; }`)
  onTestFinished(repair)
  return repair
}

describe('floating-VIP mode, with gossip on a private interface', () => {
  const name = uniqueName()
  const directory = temporaryDirectory('evidence')
  const file = (base: string): string => join(directory, base)
  let lab: Lab

  const check = { type: 'tcp', port: 8008, send: '?', expect: 'yes', timeoutMs: 10_000 }
  const services = [
    { name: 'idle', protocol: 'tcp', port: 81 },
    { name: 'echo', protocol: 'udp', port: 7000 },
    { name: 'primary', protocol: 'tcp', port: 5000, targetPort: 5432, mode: 'single-primary', check },
    { name: 'misbound', protocol: 'tcp', port: 6379, mode: 'single-primary', check },
  ]
  const serverOf = (host: string) => `
    const serve = (handle, ...at) => net.createServer((s) => handle(s.on('error', () => 0).resume())).listen(...at)
    serve((s) => s.end(fs.readFileSync('${file('primary')}', 'utf8') === '${host}' ? 'yes' : 'no'), 8008)
    serve((s) => /10\\.1\\.0\\.2$/.test(s.remoteAddress) && fs.writeFileSync('${file(`accepted-${host}`)}', ''), 81)
    serve(() => 0, 5432)
    serve(() => 0, 6379, '10.2.0.${host[1]}')
    const udp = dgram.createSocket('udp4', (data, { port, address }) => {
      if (!fs.existsSync('${file('hangs')}')) udp.send(data, port, address)
    }).bind(7000, '${VIP}')`

  async function promote(host: string): Promise<void> {
    writeFileSync(file('primary'), host)
    await untilStatus(
      lab,
      'h1',
      (status) => status.services?.filter(({ activeNodes }) => activeNodes?.[0]?.name === host).length === 2,
    )
  }

  beforeAll(async () => {
    const sections = (n: number) => ({
      services,
      nodeAddress: `10.2.0.${n}`,
      gossip: { seeds: [`10.2.0.${3 - n}`], preset: 'wan' },
      published: n === 1 ? [VIP] : [],
      attachments: [{ interface: 'eth0' }, { interface: 'eth1' }],
    })
    const overrides = { h1: sections(1), h2: sections(2) }
    lab = await labUp({ name, segments: 1, hostsPerSegment: 2, family: '4', servers: false, daemons: false, overrides })
    writeFileSync(file('primary'), 'h1')
    await sh(lab, 'h1', `ip link add eth1 type veth peer name eth1 netns ${lab.namespace('h2')}`)
    for (const host of HOSTS) {
      await sh(
        lab,
        host,
        `ip address add 10.2.0.${host[1]}/24 dev eth1
        ip link set eth1 up; sysctl -qw net.ipv4.ip_nonlocal_bind=1`,
      )
      lab.spawn(host, [process.execPath, '-e', serverOf(host)], ['ignore', 'ignore', 'inherit'])
    }
    for (const host of HOSTS) await lab.startDaemon(host)
    await untilConverged(lab, HOSTS)
  })
  afterAll(() => labDown(name))

  test('a peer verifies an idle service, whose server accepts no connection', async () => {
    await untilStatus(
      lab,
      'h2',
      ({ evidence }) => evidence?.services.find(({ service }) => service === 'idle')?.state === 'answering',
    )
    expect(existsSync(file('accepted-h1'))).toBe(false)
  })

  test('a firewall that blocks only the peer leaves that service unverified', async () => {
    await drop(lab, ['h1'], 'input', 'tcp dport 81 ip saddr 10.1.0.2')
    const verdict = async () => (await lab.status('h2')).evidence.services.find(({ service }) => service === 'idle')!
    const judged = await eventually('a verdict', verdict, ({ why }) => why.includes('firewall'), POLLING)
    expect(judged.state).toBe('unverified')
  })

  test('a UDP server hangs', async () => {
    await eventually('the server replies', startClient(lab, 'udp', VIP, 7000), (replies) => replies >= 50, POLLING)
    writeFileSync(file('hangs'), '')
    await untilCondition(lab, HOSTS, 'service-unanswered', /^echo on h. .* hangs/)
    rmSync(file('hangs'))
    await untilCondition(lab, HOSTS, 'service-unanswered')
  })

  test.each(HOSTS)("the firewall opens the server's port only to the nodes, and %s is the primary", async (host) => {
    await promote(host)
    const repair = await drop(lab, HOSTS, 'input', 'tcp dport 5432 ip saddr != { 10.1.0.0/24, 10.2.0.0/24 }')
    startClient(lab, 'tcp', VIP, 5000)
    await untilCondition(
      lab,
      HOSTS,
      'service-blocked',
      new RegExp(`primary at ${VIP} .* firewall of ${host} drops .* 5432`),
    )
    await repair()
    await untilCondition(lab, HOSTS, 'service-blocked')
  })

  test('the server listens only on its node IP', async () => {
    await promote('h2')
    startClient(lab, 'tcp', VIP, 6379)
    await untilCondition(lab, HOSTS, 'service-not-listening', /misbound .* nothing on h2 listens on port 6379/)
    lab.spawn('h2', [process.execPath, '-e', `net.createServer((s) => s.destroy()).listen(6379, '${VIP}')`])
    await untilCondition(lab, HOSTS, 'service-not-listening')
  })

  test('the public switch ports stop forwarding, but keep their carrier', async () => {
    await untilAnswering(lab, 'h2', VIP)
    await sh(lab, 'switch', 'ip link set h1 nomaster; ip link set h2 nomaster')
    await untilCondition(lab, HOSTS, 'address-failing', new RegExp(`^${VIP} .* cannot reach its router on eth0`))
    await sh(lab, 'switch', 'ip link set h1 master br-a; ip link set h2 master br-a')
    await untilCondition(lab, HOSTS, 'address-failing')
    await untilCondition(lab, HOSTS, 'router-unreachable')
  })
})

test('the provider confirms the move of a floating IP to the last node, but no packets follow', async () => {
  const { lab } = await cloudCluster({ cloud: 'hetzner', policy: 'above-average' })
  await untilAnswering(lab, 'h2', FLOATING_IP)
  startClient(lab, 'tcp', FLOATING_IP, 80)
  await untilAnswering(lab, 'h1', FLOATING_IP)
  const repair = await drop(lab, ['router'], 'prerouting', `ip daddr ${FLOATING_IP}`)
  await lab.killHost('h1')
  await untilCondition(lab, ['h2'], 'address-silent', new RegExp(`^${FLOATING_IP} .* provider confirmed`))
  await repair()
  await untilCondition(lab, ['h2'], 'address-silent')
})
