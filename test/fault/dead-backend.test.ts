/**
 * Clients of a dead backend node get a RST once its host is confirmed down, and never while the host still responds. h1
 * gives up on an unresponsive host after two seconds. The timeout on h4 is so long that only a new boot ID confirms the
 * failure.
 */
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, expect, it } from 'vitest'
import { u16 } from '../../system/ip/bytes.ts'
import type { Lab } from '../../lab/lab.ts'
import { powerOff, powerOn } from '../../lab/power.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { capture } from '../integration/pcap.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { eventually } from '../patience.ts'
import { sh, untilEligible } from '../integration/hosts.ts'

const name = `gone${process.pid}`
const RESET_AFTER_MS = 2_000
/** Longest time between two signs of life: a round of gossip. */
const SIGN_MS = 500
const COUNTS = { echo: 40, idle: 40, receive: 20 }

let lab: Lab
let client: SteadyClient | undefined
let nextId = 0

beforeAll(async () => {
  lab = await labUp({
    name,
    policy: 'ring',
    overrides: { h1: { resetAfterMs: RESET_AFTER_MS }, h4: { resetAfterMs: 3_600_000 } },
  })
})
afterEach(async () => {
  await client?.end()
  client = undefined
})
afterAll(() => labDown(name))

/** Opens talking, idle and listening connections through one host. */
async function connect(through: string): Promise<SteadyClient> {
  client = new SteadyClient(lab, [lab.host(through).published[0]!], { counts: COUNTS, intervalMs: 200 }, nextId)
  nextId += 1_000
  await client.untilOpen()
  return client
}

const servedBy = ({ opened }: SteadyClient, host: string): number[] =>
  [...opened.values()].filter((flow) => flow.host === host).map(({ id }) => id)

const others = ({ opened, ended }: SteadyClient, host: string): string[] =>
  [...opened.values()].filter((flow) => flow.host !== host && ended.has(flow.id)).map(({ id }) => ended.get(id)!.how)

const portsOf = ({ opened }: SteadyClient, ids: readonly number[]): number[] => ids.map((id) => opened.get(id)!.port)

async function seen(by: string, member: string): Promise<string> {
  const peer = (await lab.peers(by)).find((candidate) => candidate.name === member)!
  return `${peer.status} ${peer.deadReason ?? ''}`.trim()
}

/**
 * Captures RSTs of services on their way to the client.
 * @returns what ends that, and gives their times by client port, ms since the epoch
 */
async function captureResets(): Promise<() => Promise<Map<number, number[]>>> {
  const filter = 'tcp[tcpflags] & tcp-rst != 0 and src port 80'
  const end = await capture(lab, 'client', join(lab.paths('h1').directory, 'client.pcap'), filter)
  return async () => {
    const times = new Map<number, number[]>()
    for (const { ip, atUs } of await end()) {
      const port = u16(ip, 22)
      times.set(port, [...(times.get(port) ?? []), atUs / 1_000])
    }
    return times
  }
}

/** Waits until all these clients were told, and checks that it was by RST. */
async function untilTold({ opened, ended }: SteadyClient, ids: readonly number[]): Promise<void> {
  const waiting = () => ids.filter((id) => !ended.has(id)).map((id) => opened.get(id))
  try {
    await eventually(`clients without a RST, of ${ids.length}`, waiting, ({ length }) => length === 0)
  } catch (error) {
    console.error(JSON.stringify({ waiting: waiting(), peers: await lab.peers('h1'), status: await lab.status('h1') }))
    throw error
  }
  expect([...new Set(ids.map((id) => ended.get(id)!.how))]).toEqual(['rst'])
}

it.each([
  { victim: 'h2', way: 'mac' },
  { victim: 'h3', way: 'ipip' },
])("a host loses power, by $way: its clients, including idle ones, get a RST, and not too early", async ({ victim, way }) => {
  expect((await lab.peers('h1')).find((peer) => peer.name === victim)!.mode).toBe(lab.spec.encryption === 'all' ? 'ipip' : way)
  const flows = await connect('h1')
  const theirs = servedBy(flows, victim)
  expect(theirs.length).toBeGreaterThan(10)
  const resets = await captureResets()
  const offMs = Date.now()
  await powerOff(lab, victim)
  await untilTold(flows, theirs)
  const times = await resets()
  const first = portsOf(flows, theirs).map((port) => Math.min(...(times.get(port) ?? [Infinity])) - offMs)
  expect(Math.min(...first)).toBeGreaterThanOrEqual(RESET_AFTER_MS - SIGN_MS)
  // Each client of the victim had its RST on the wire, and no client of others had one.
  expect(Math.max(...first)).toBeLessThan(Infinity)
  const spared = [...flows.opened.values()].filter(({ host }) => host !== victim).map(({ port }) => port)
  expect(spared.filter((port) => times.has(port))).toEqual([])
  const told = theirs.map((id) => flows.ended.get(id)!.atMs - offMs)
  console.log(`${way}: ${theirs.length} clients told after ${Math.round(Math.min(...told))} to ${Math.round(Math.max(...told))} ms`)
  expect(others(flows, victim)).toEqual([])
  await flows.end()
  await powerOn(lab, victim)
  await untilEligible(lab)
}) // prettier-ignore

it("a host loses power after the entry node's daemon has restarted: idle clients still get a RST", async () => {
  const flows = await connect('h1')
  await lab.killDaemon('h1')
  await lab.startDaemon('h1')
  await eventually('h1 is back', async () => (await lab.status('h1')).announces.length > 0, Boolean)
  await untilEligible(lab)
  await flows.untilMoving()
  const theirs = servedBy(flows, 'h2')
  // The TUN datapath has lost their sequence numbers. Both threads probe them, and either can be first.
  expect(theirs.map((id) => flows.opened.get(id)!.kind)).toContain('idle')
  await powerOff(lab, 'h2')
  await untilTold(flows, theirs)
  expect(others(flows, 'h2')).toEqual([])
  await flows.end()
  await powerOn(lab, 'h2')
  await untilEligible(lab)
}) // prettier-ignore

it("a host loses power after its clients' last ACKs were lost: clients that only receive still get a RST", async () => {
  const flows = await connect('h1')
  const theirs = servedBy(flows, 'h2')
  const nft = (rules: string) => sh(lab, 'router', `nft '${rules}'`)
  const track = 'table inet tracking { chain output { type filter hook output priority 0; ct state new accept; }; }'
  await sh(lab, 'h1', `nft '${track}'`)
  await nft('table inet lossy { chain forward { type filter hook forward priority 0; tcp dport 80 drop; }; }')
  const reports = flows.seconds.length
  await eventually('more data has arrived', () => flows.seconds.length > reports + 1, Boolean)
  await powerOff(lab, 'h2')
  await nft('delete table inet lossy')
  await untilTold(flows, theirs)
  // A conntrack entry from a probe would make the next connection from that port miss DNAT.
  const tracked = await sh(lab, 'h1', 'cat /proc/net/nf_conntrack')
  expect(portsOf(flows, theirs).filter((port) => tracked.includes(`sport=80 dport=${port} [UNREPLIED]`))).toEqual([])
  await sh(lab, 'h1', 'nft delete table inet tracking')
  expect(others(flows, 'h2')).toEqual([])
  await flows.end()
  await powerOn(lab, 'h2')
  await untilEligible(lab)
}) // prettier-ignore

it('only the daemon is killed: its clients never get a RST, even while another host is confirmed down', async () => {
  const flows = await connect('h1')
  const resets = await captureResets()
  await lab.killDaemon('h2')
  await eventually('h1 knows', async () => (await seen('h1', 'h2')) === 'dead daemon-only', Boolean)
  // Another host is given up meanwhile: that much time has passed, and that much proof was found.
  const theirs = servedBy(flows, 'h3')
  await powerOff(lab, 'h3')
  await untilTold(flows, theirs)
  expect(others(flows, 'h3')).toEqual([])
  await flows.untilMoving(['h3'])
  await lab.startDaemon('h2')
  await powerOn(lab, 'h3')
  await untilEligible(lab)
  expect(others(flows, 'h3')).toEqual([])
  const times = await resets()
  const spared = [...flows.opened.values()].filter(({ host }) => host !== 'h3').map(({ port }) => port)
  expect(spared.filter((port) => times.has(port))).toEqual([])
  expect(portsOf(flows, theirs).filter((port) => !times.has(port))).toEqual([])
})

it("a host reboots: its clients get a RST only after it is back", async () => {
  const flows = await connect('h4')
  const theirs = servedBy(flows, 'h2')
  expect(theirs.length).toBeGreaterThan(10)
  await powerOff(lab, 'h2')
  await eventually('h4 holds', async () => (await seen('h4', 'h2')) === 'dead silent', Boolean)
  await eventually(
    'h1 would have reset',
    async () => flows.seconds.length > 2 && (await seen('h1', 'h2')) === 'dead silent',
    Boolean,
  )
  expect(theirs.filter((id) => flows.ended.has(id))).toEqual([])
  await powerOn(lab, 'h2')
  await eventually('h2 is back', async () => (await seen('h4', 'h2')) === 'alive', Boolean)
  const backMs = Date.now()
  await untilTold(flows, theirs)
  const lastMs = Math.max(...theirs.map((id) => flows.ended.get(id)!.atMs))
  console.log(`reboot: the last of ${theirs.length} clients was told ${Math.round(lastMs - backMs)} ms after it was seen alive`)
  expect(others(flows, 'h2')).toEqual([])
  await untilEligible(lab)
}) // prettier-ignore
