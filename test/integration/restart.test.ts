/**
 * An upgrade is a restart. The eBPF programs keep forwarding during a restart, so established connections lose no
 * packets. This holds for local flows, for redirected flows on both nodes, and when all nodes restart at once.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilPasses } from '../patience.ts'
import { logLines, SUPERVISED, untilConverged, writeConfig } from './hosts.ts'
import { keepConnections } from './lossless.ts'

const NAME = `rest${process.pid}`
/** h1 reaches h2 by mac and h3 by ipip. The lab's fourth host stays unused. */
const HOSTS = ['h1', 'h2', 'h3']
/** Number of connections of each kind: every address is used as often, and its ring places them on all hosts. */
const EACH = 9
/** Sets how long a router believes an answer to ARP, and how long it asks three times for the next, ms. */
async function routerAsks(everyMs: number, retryMs: number): Promise<void> {
  const script = `cd /proc/sys/net/ipv4/neigh
    for name in *; do
      echo ${everyMs} >$name/base_reachable_time_ms
      echo 1 >$name/delay_first_probe_time
      echo ${retryMs} >$name/retrans_time_ms
    done`
  const { code, stderr } = await lab.exec('router', ['sh', '-ec', script])
  expect(code, stderr).toBe(0)
}

let lab: Lab

const start = (host: string): Promise<void> => lab.startDaemon(host, SUPERVISED)

/** Waits until every host announces its address again, and reaches every other one. */
async function isWhole(): Promise<void> {
  await untilConverged(lab, HOSTS)
  for (const host of HOSTS) {
    await untilPasses(async () => {
      const { announces, paths } = await lab.status(host)
      expect(announces, host).toEqual(lab.host(host).published)
      expect(
        paths.filter(({ open }) => open),
        host,
      ).toHaveLength(HOSTS.length - 1)
    })
  }
}

beforeAll(async () => {
  // Other hosts wait for a start, however long it takes on this machine.
  const exits = { restartLeaseMs: 120_000 }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { exits }]))
  lab = await labUp({ name: NAME, policy: 'ring', datapath: 'bpf', overrides, daemons: false })
  for (const host of HOSTS) await start(host)
  await isWhole()
})
afterAll(() => labDown(NAME))

const restart = async (host: string): Promise<void> => {
  await lab.killDaemon(host, 'SIGTERM')
  await start(host)
}

it('a restart loses no packets', async () => {
  // The router forgets a host that does not answer for half a second.
  await routerAsks(1_000, 150)
  const kept = await keepConnections(lab, HOSTS, EACH)
  await lab.killDaemon('h1', 'SIGTERM')
  await untilPasses(async () => {
    const { code, stderr } = await lab.exec('h2', ['dpr', 'peers', 'forget', 'h1'])
    expect([code, stderr], 'forgetting a restarting node').toEqual([
      91,
      expect.stringMatching(/h1 is restarting.*--force/su),
    ])
  })
  await start('h1')
  await isWhole()
  expect(await kept.sentAgain(), 'one daemon').toEqual({})
  const mapsBytes = async (): Promise<number> => (await lab.status('h1')).memory!.mapsBytes
  const mapsBytesBefore = await mapsBytes()
  // The maps of h1 are none that the next daemon would make: it takes the flows from there.
  writeConfig(lab, 'h1', lab.paths('h1').config, { datapath: { engine: 'bpf', flowTableEntries: 2_000 } })
  await restart('h1')
  await isWhole()
  expect(logLines(lab, 'h1').filter(({ event }) => event === 'programs')).toMatchObject([
    { continued: false },
    { continued: true, anew: false },
    { continued: true, anew: true },
  ])
  expect(await kept.sentAgain(), 'one daemon with another size of table').toEqual({})
  await Promise.all(HOSTS.map(restart))
  await isWhole()
  expect(await kept.sentAgain(), 'all daemons at once').toEqual({})
  expect(await mapsBytes(), 'the smaller maps').toBeLessThan(mapsBytesBefore)
})

it('a crash loses no packets, except on a VIP that fails over', async () => {
  // The router asks seldom: the kernel answers for as long as a start takes, but not for as long as it may take on this machine.
  await routerAsks(600_000, 1_000)
  const kept = await keepConnections(lab, HOSTS, EACH)
  const before = logLines(lab, 'h2').length
  await lab.killDaemon('h1', 'SIGKILL')
  await start('h1')
  await isWhole()
  // If the start takes more than 3 s, h2 takes over the VIP of h1. While a VIP moves, only two packets of an unknown flow
  // are buffered, so its connections must survive but may retransmit.
  const claims = logLines(lab, 'h2').filter(({ event }, line) => line >= before && event === 'claimed')
  const hasMoved = (flow: string): boolean => claims.some(({ address }) => flow.includes(` by ${String(address)} `))
  const retransmissions = Object.entries(await kept.sentAgain())
  expect(retransmissions.filter(([flow]) => !hasMoved(flow))).toEqual([])
})

it('with the TUN datapath, connections survive, and the next daemon resumes their flows before it rejoins the cluster', async () => {
  writeConfig(lab, 'h1', lab.paths('h1').config, { datapath: { engine: 'tun' } })
  await restart('h1')
  await isWhole()
  const kept = await keepConnections(lab, HOSTS, EACH)
  const before = logLines(lab, 'h1').length
  await restart('h1')
  await isWhole()
  const events = logLines(lab, 'h1').slice(before)
  const resumed = events.findIndex(({ event }) => event === 'packets')
  expect(events[resumed]?.['flows']).toBeGreaterThan(EACH)
  expect(resumed).toBeLessThan(events.findIndex(({ event }) => event === 'member-joined' || event === 'member-status'))
  // Some packets are lost, and no connection.
  await kept.sentAgain()
})
