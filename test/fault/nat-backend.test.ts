/**
 * Daemon crashes in NAT mode. On a backend node, sockets are bound to the VIP while redirected packets are addressed to
 * the node IP, so the reverse translation must continue without the daemon. When the VIP owner's daemon is killed, the
 * new owner recovers the flows from the same sockets.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad, type RecordedLoad } from './load.ts'
import { eventually } from '../patience.ts'

const name = `natf${process.pid}`
const P = '10.1.0.101'
let lab: Lab
const loads: RecordedLoad[] = []

beforeAll(async () => {
  // h1 publishes the one address and serves nothing; h2 shares its segment, h3 is behind a router.
  lab = await labUp({ name, segments: 2, hostsPerSegment: 2, policy: 'router', addressing: 'nat' })
})
afterAll(() => labDown(name))
afterEach(async () => {
  await Promise.all(loads.splice(0).map((load) => load.end()))
})

async function sh(node: string, script: string): Promise<string> {
  const { code, stdout, stderr } = await lab.exec(node, ['sh', '-ec', script])
  if (code !== 0) throw new Error(`${script}: ${stderr}`)
  return stdout
}

async function untilWhole(): Promise<void> {
  await eventually(
    'all members may serve',
    async () => {
      const view = await lab.peers('h1')
      return view.length === 4 && view.every((peer) => peer.self || (peer.status === 'alive' && peer.eligible))
    },
    Boolean,
    { withinMs: 30_000 },
  )
}

const FLOWS = 30

/** Opens connections on which every byte that comes back is verified. */
function longLived(): RecordedLoad {
  const args = ['--connections', String(FLOWS), '--interval-ms', '100', '--timeout-ms', '40000', '--duration-s', '120']
  const load = recordLoad(lab, ['flows', '--url', `http://${P}`, ...args])
  loads.push(load)
  return load
}

describe.each(['h2', 'h3'])('the daemon of backend node %s is killed', (victim) => {
  const at = (flows: RecordedLoad): number => flows.flows.at(-1)?.byHost[victim] ?? 0
  const areOpen = async (flows: RecordedLoad): Promise<boolean> => flows.flows.at(-1)?.open === FLOWS && at(flows) > 5

  async function killed(): Promise<void> {
    await lab.killDaemon(victim, 'SIGKILL')
    await eventually(
      'the steering is open',
      async () => !(await sh(victim, 'tc filter show dev eth0 ingress')).includes('mirred'),
      Boolean,
      { withinMs: 10_000 },
    )
  }

  async function back(): Promise<void> {
    await lab.startDaemon(victim)
    await untilWhole()
  }

  it('its connections survive, because the kernel keeps restoring the VIP', async () => {
    await untilWhole()
    const flows = longLived()
    await eventually('flows live there', () => areOpen(flows), Boolean, { withinMs: 20_000 })
    const before = at(flows)
    await killed()
    // A line of the load tells of stalls of two seconds.
    const { second } = flows.flows.at(-1)!
    await eventually('4 s of flows', async () => flows.flows.at(-1)!.second >= second + 4, Boolean, {
      withinMs: 20_000,
    })
    const areMoving = async (): Promise<boolean> => (flows.flows.at(-1)!.stalledByHost[victim] ?? 0) === 0
    await eventually('they move', areMoving, Boolean, { withinMs: 3_000 })
    expect(at(flows)).toBe(before)
    expect((await lab.peers('h1')).find((peer) => peer.name === victim)).toMatchObject({ eligible: false })
    await back()
    await sleep(2_000)
    await flows.end()
    const last = flows.flows.at(-1)!
    expect([last.broken, last.corrupted], JSON.stringify(last)).toEqual([0, 0])
  })

  it('if the kernel rejects the tc classifier, connections pause until the daemon is back, and are not reset', async () => {
    await untilWhole()
    const flows = longLived()
    await eventually('flows live there', () => areOpen(flows), Boolean, { withinMs: 20_000 })
    const before = at(flows)
    await sh(victim, 'tc filter del dev eth0 ingress prio 48120')
    await killed()
    const standStill = async (): Promise<boolean> => flows.flows.at(-1)!.stalledByHost[victim] === before
    await eventually('they stand still', standStill, Boolean, { withinMs: 10_000 })
    await back()
    await eventually('they move again', async () => (flows.flows.at(-1)!.stalledByHost[victim] ?? 0) === 0, Boolean, {
      withinMs: 20_000,
    })
    await flows.end()
    const last = flows.flows.at(-1)!
    expect([last.broken, last.corrupted], JSON.stringify(last)).toEqual([0, 0])
  })
})

it("the VIP owner's daemon is killed: its flows survive failover and failback", async () => {
  await untilWhole()
  const flows = longLived()
  const latest = () => flows.flows.at(-1)!
  const areEverywhere = async (): Promise<boolean> =>
    latest().open === FLOWS && Object.keys(latest().byHost).length === 3
  await eventually('flows live on all others', areEverywhere, Boolean, { withinMs: 20_000 })
  const { byHost } = latest()
  const moved = async (by: string, after: number): Promise<void> => {
    await eventually('the address has moved', async () => (await lab.status(by)).announces.includes(P), Boolean, { withinMs: 20_000 })
    // The line of a second tells of stalls of two seconds; the third line after this one is only about the time since then.
    const { second } = latest()
    await eventually(
      `flows move by ${by}`,
      async () => latest().second > second + after && Object.keys(latest().stalledByHost).length === 0,
      Boolean, { withinMs: 20_000 },
    )
    expect([latest().byHost, latest().broken, latest().corrupted]).toEqual([byHost, 0, 0])
  }
  await lab.killDaemon('h1', 'SIGKILL')
  await moved('h2', 3)
  await lab.startDaemon('h1')
  await moved('h1', 3)
  await flows.end()
  expect([latest().broken, latest().corrupted], JSON.stringify(latest())).toEqual([0, 0])
}) // prettier-ignore
