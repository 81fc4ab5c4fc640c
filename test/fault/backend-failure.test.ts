/**
 * A backend node fails: either its host is disconnected or only its daemon dies. Every host runs a packet capture and
 * both bridges flood, because promiscuous mode and flooded frames can confuse the steering filters.
 */
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad, type RecordedLoad } from './load.ts'
import { eventually } from '../patience.ts'
import { expectSurvival, flowsByHost, openFlows } from '../integration/long-lived-flows.ts'
import { untilEligible } from '../integration/hosts.ts'

const name = `dest${process.pid}`

let lab: Lab
let address: string
const captures: ChildProcess[] = []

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

/** Opens new connections at a constant rate, each answered after 100 ms. Returns when every host serves some. */
async function startRequests(): Promise<RecordedLoad> {
  const options = '--rate 40 --hold-ms 100 --timeout-ms 10000 --duration-s 600'.split(' ')
  const recorded = recordLoad(lab, ['open', '--url', `http://${address}`, ...options])
  onTestFinished(() => recorded.end())
  await eventually('all four serve', () => lab.hosts.every((host) => served(recorded, host.name) > 0), Boolean)
  return recorded
}

/** Waits for a hundred more responses, and ends the requests. */
async function endRequests(recorded: RecordedLoad): Promise<void> {
  const answered = (): number => recorded.seconds.reduce((sum, second) => sum + second.answered, 0)
  const before = answered()
  await eventually('responses', answered, (count) => count >= before + 100)
  await recorded.end()
}

/** Waits until all peers see the node in one of the states, and none may send it new flows. */
async function untilNobodySends(gone: string, states: readonly string[]): Promise<void> {
  const peers = lab.hosts.filter((host) => host.name !== gone)
  await eventually(
    `${gone} as seen by its peers`,
    () => Promise.all(peers.map(async (host) => (await lab.peers(host.name)).find((peer) => peer.name === gone)!)),
    (views) => views.every(({ status, eligible }) => states.includes(status) && !eligible),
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
    const recorded = await startRequests()
    const cutMs = Date.now()
    await lab.killHost(victim)
    try {
      await untilNobodySends(victim, ['dead', 'suspect'])
      const droppedMs = Date.now()
      await eventually('its share goes to the rest', () => served(recorded, victim) === 0, Boolean)
      expect(served(recorded, 'h1')).toBeGreaterThan(0)
      await endRequests(recorded)
      const late = recorded.failures.filter(({ startedMs }) => startedMs > droppedMs)
      expect(late, `cut at ${cutMs}, dropped from every table at ${droppedMs}`).toEqual([])
      // Only requests that the victim itself was serving were lost, and those that it never answered.
      const elsewhere = recorded.failures.filter(({ host }) => host !== null && host !== victim)
      expect(elsewhere).toEqual([])
    } finally {
      await lab.restoreHost(victim)
    }
    await untilEligible(lab)
  })

  it('only its daemon is killed: no new or existing connection fails', async () => {
    const recorded = await startRequests()
    const flows = openFlows(lab, address, 40, 100)
    await expectSurvival(flows)
    expect(flowsByHost(flows)[victim]).toBeGreaterThan(0)
    await lab.killDaemon(victim, 'SIGKILL')
    try {
      await untilNobodySends(victim, ['dead'])
      const view = await lab.peers('h1')
      expect(view.find((peer) => peer.name === victim)!.deadReason).toBe('daemon-only')
      await eventually('its share goes to the rest', () => served(recorded, victim) === 0, Boolean)
      await expectSurvival(flows, 4_000)
    } finally {
      await lab.startDaemon(victim)
    }
    await untilEligible(lab)
    await eventually('it serves again', () => served(recorded, victim) > 0, Boolean)
    await endRequests(recorded)
    expect(recorded.failures).toEqual([])
    await expectSurvival(flows)
  })
})
