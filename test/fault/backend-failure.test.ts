/**
 * A backend node fails: either its host is disconnected or only its daemon dies. Every host runs a packet capture and
 * both bridges flood, because promiscuous mode and flooded frames can confuse the steering filters.
 */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad, type RecordedLoad } from './load.ts'
import { eventually } from '../patience.ts'

const name = `dest${process.pid}`
/**
 * Time limit for noticing a dead host, generous for two busy cores: the benchmark measures detection, this only bounds the test.
 */
const DETECTED_WITHIN_MS = 15_000

let lab: Lab
let address: string
const captures: ChildProcess[] = []
const loads: RecordedLoad[] = []

beforeAll(async () => {
  // Every host takes a quarter of the connections that arrive at h1, over both ways.
  lab = await labUp({ name, policy: 'ring' })
  address = lab.host('h1').published[0]!
  for (const segment of ['br-a', 'br-b']) {
    const flood = ['ip', 'link', 'set', segment, 'type', 'bridge', 'ageing_time', '0']
    expect((await lab.exec('switch', flood)).code, segment).toBe(0)
  }
  for (const { name: host } of lab.hosts) {
    const argv = ['tcpdump', '-i', 'eth0', '-n', '-w', '-', 'ip']
    captures.push(lab.spawn(host, argv, ['ignore', 'ignore', 'ignore']))
  }
})
afterAll(async () => {
  for (const child of captures) {
    const closed = once(child, 'close')
    if (child.kill('SIGTERM')) await closed
  }
  await labDown(name)
})
afterEach(async () => {
  await Promise.all(loads.splice(0).map((load) => load.end()))
})

function load(args: readonly string[]): RecordedLoad {
  const recorded = recordLoad(lab, args)
  loads.push(recorded)
  return recorded
}

/** Opens new connections at a constant rate, each answered after 100 ms. */
const requests = (): RecordedLoad =>
  load([
    'open',
    '--url',
    `http://${address}`,
    '--rate',
    '40',
    '--hold-ms',
    '100',
    '--timeout-ms',
    '10000',
    '--duration-s',
    '120',
  ])

/** Opens long-lived connections on which every byte that comes back is verified. */
const longLived = (): RecordedLoad =>
  load([
    'flows',
    '--url',
    `http://${address}`,
    '--connections',
    '40',
    '--interval-ms',
    '100',
    '--timeout-ms',
    '20000',
    '--duration-s',
    '120',
  ])

const others = (gone: string): string[] => lab.hosts.map((host) => host.name).filter((host) => host !== gone)

/** Waits until everybody else sees the member in one of the states, and nobody may send it new flows. @returns how long, ms */
async function untilNobodySends(gone: string, status: readonly string[]): Promise<number> {
  const startMs = performance.now()
  await eventually(
    `${gone} leaves every view`,
    async () => {
      const views = await Promise.all(others(gone).map((host) => lab.peers(host)))
      return views.every((view) => {
        const peer = view.find((candidate) => candidate.name === gone)!
        return status.includes(peer.status) && !peer.eligible
      })
    },
    Boolean,
    { withinMs: DETECTED_WITHIN_MS, everyMs: 25 },
  )
  return performance.now() - startMs
}

async function untilWhole(): Promise<void> {
  await eventually(
    'all members may serve again',
    async () => {
      const views = await Promise.all(lab.hosts.map((host) => lab.peers(host.name)))
      return views.every((view) => view.length === 4 && view.every((peer) => peer.status === 'alive' && peer.eligible))
    },
    Boolean,
    { withinMs: 30_000 },
  )
}

const served = (recorded: RecordedLoad, host: string): number =>
  recorded.seconds.slice(-3).reduce((sum, second) => sum + (second.byHost[host] ?? 0), 0)

describe.each([
  { victim: 'h2', way: 'mac' },
  { victim: 'h3', way: 'ipip' },
])('backend node $victim, reached by $way', ({ victim, way }) => {
  it('its host is disconnected: peers remove it and share its traffic, and no later request fails', async () => {
    expect((await lab.peers('h1')).find((peer) => peer.name === victim)!.mode).toBe(
      lab.spec.encryption === 'all' ? 'ipip' : way,
    )
    const recorded = requests()
    await eventually(
      'all four serve',
      async () => lab.hosts.every((host) => served(recorded, host.name) > 0),
      Boolean,
      { withinMs: 20_000 },
    )
    const cutMs = Date.now()
    await lab.killHost(victim)
    try {
      const tookMs = await untilNobodySends(victim, ['dead', 'suspect'])
      const droppedMs = cutMs + tookMs
      await eventually('its share goes to the rest', async () => served(recorded, victim) === 0, Boolean, {
        withinMs: 20_000,
      })
      expect(served(recorded, 'h1')).toBeGreaterThan(0)
      await sleep(3_000)
      await recorded.end()
      const late = recorded.failures.filter(({ startedMs }) => startedMs > droppedMs)
      expect(late, `cut at ${cutMs}, dropped from every table at ${droppedMs}`).toEqual([])
      // Only requests that the victim itself was serving were lost, and those that it never answered.
      const elsewhere = recorded.failures.filter(({ host }) => host !== null && host !== victim)
      expect(elsewhere).toEqual([])
      expect(recorded.summary!.answered).toBeGreaterThan(200)
    } finally {
      await lab.restoreHost(victim)
    }
    await untilWhole()
  })

  it('only its daemon is killed: no new or existing connection fails', async () => {
    const recorded = requests()
    const flows = longLived()
    await eventually(
      'all long-lived flows are open, some of them on the victim',
      async () => {
        const { byHost = {} } = flows.flows.at(-1) ?? {}
        const open = Object.values(byHost).reduce((sum, count) => sum + count, 0)
        return open === 40 && (byHost[victim] ?? 0) > 0
      },
      Boolean,
      { withinMs: 20_000 },
    )
    await eventually(
      'all four serve',
      async () => lab.hosts.every((host) => served(recorded, host.name) > 0),
      Boolean,
      { withinMs: 20_000 },
    )
    const before = flows.flows.at(-1)!
    await lab.killDaemon(victim, 'SIGKILL')
    try {
      await untilNobodySends(victim, ['dead'])
      const view = await lab.peers('h1')
      expect(view.find((peer) => peer.name === victim)!.deadReason).toBe('daemon-only')
      await eventually('its share goes to the rest', async () => served(recorded, victim) === 0, Boolean, {
        withinMs: 20_000,
      })
      // A line of the load tells of stalls of two seconds.
      const { second } = flows.flows.at(-1)!
      const areMoving = async (): Promise<boolean> => {
        const later = flows.flows.at(-1)!
        return later.second >= second + 5 && (later.stalledByHost[victim] ?? 0) === 0
      }
      await eventually('its flows move', areMoving, Boolean, { withinMs: 20_000 })
      expect(flows.flows.at(-1)!.byHost[victim], 'and are still there').toBe(before.byHost[victim])
    } finally {
      await lab.startDaemon(victim)
    }
    await untilWhole()
    await eventually('it serves again', async () => served(recorded, victim) > 0, Boolean, { withinMs: 30_000 })
    await sleep(2_000)
    await Promise.all([recorded.end(), flows.end()])
    expect(recorded.failures).toEqual([])
    expect(recorded.summary!.answered).toBeGreaterThan(200)
    const last = flows.flows.at(-1)!
    expect([last.broken, last.corrupted], JSON.stringify(last)).toEqual([0, 0])
    expect(last.verifiedBytes).toBeGreaterThan(before.verifiedBytes)
  })
})
