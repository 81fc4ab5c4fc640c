/**
 * The eBPF datapath runs on hosts with strict rp_filter, so new connections do not depend on the entry node's daemon.
 * The entry node h1 does not run the service.
 */
import { expect, it, onTestFinished } from 'vitest'
import { ProbeClient } from '../../lab/load/clients.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { untilConverged, sh, SUPERVISED, untilAnswerFrom, untilStatus } from './hosts.ts'

const HOSTS = ['h1', 'h2']
const CONNECTIONS = 20
const EVERY_MS = 20
const TIMEOUT_MS = 20_000

it.each([
  ['node-IP mode', { network: 'provider', encryption: 'all' }],
  ['floating-VIP mode', { encryption: 'none' }],
] as const)('%s: no new connection is lost while the daemon restarts or crashes', async (_mode, options) => {
  const name = uniqueName()
  onTestFinished(() => labDown(name))
  const config = { services: [{ protocol: 'tcp', port: 80, nodes: ['h2'] }], exits: { restartLeaseMs: 120_000 } }
  const overrides = { h1: config, h2: config }
  const lab = await labUp({
    ...options,
    name,
    segments: 1,
    hostsPerSegment: 2,
    datapath: 'bpf',
    overrides,
    daemons: false,
  })
  const address = lab.host('h1').published[0]!
  const start = async (host: string): Promise<void> => {
    await lab.startDaemon(host, SUPERVISED)
    await eventually(
      `steering of ${host}`,
      () => lab.status(host).catch(() => undefined),
      (status) => status?.steering === 'on',
    )
  }
  await lab.killServer('h1')
  for (const host of HOSTS) {
    await sh(lab, host, 'sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.default.rp_filter=1')
    await start(host)
  }
  await untilConverged(lab, HOSTS)
  await untilStatus(lab, 'h1', ({ paths }) => paths.some(({ open }) => open))
  await untilAnswerFrom(lab, address, 'h2')

  // A lost SYN shows only in this counter, because its retransmission may succeed.
  const lostSyns = () => sh(lab, 'client', "nstat -asz TcpExtTCPSynRetrans | awk '/Syn/ { print $2 }'")
  const before = await lostSyns()
  const client = new ProbeClient(lab, address, EVERY_MS, TIMEOUT_MS)
  onTestFinished(() => client.end())
  const connect = async (when: string): Promise<void> => {
    const wanted = client.attempts.length + CONNECTIONS
    await eventually(
      `connections ${when}`,
      () => client.attempts.length,
      (count) => count >= wanted,
    )
    expect(
      client.attempts.filter(({ ok, host }) => !ok || host !== 'h2'),
      when,
    ).toEqual([])
    expect(await lostSyns(), `lost SYNs ${when}`).toBe(before)
  }
  await connect('at first')
  for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
    await lab.killDaemon('h1', signal)
    await connect(`after ${signal}`)
    await start('h1')
    await untilConverged(lab, HOSTS)
    await connect(`after the start that follows ${signal}`)
  }
  await client.end(TIMEOUT_MS)
  expect(client.attempts.filter(({ ok }) => !ok)).toEqual([])
  expect(await lostSyns()).toBe(before)
})
