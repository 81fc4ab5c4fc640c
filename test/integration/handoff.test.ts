/**
 * Flow sync with several TUN workers. When the VIP owner's daemon is killed, the new owner must give each synced flow to
 * the worker that sees its packets. h1 and h2 both list the VIP, so either can own it.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad, type RecordedLoad } from '../fault/load.ts'
import { agreed, logLines } from './hosts.ts'
import { eventually } from '../patience.ts'

const NAME = `hand${process.pid}`
const CONNECTIONS = 240

let lab: Lab
let address: string
const loads: RecordedLoad[] = []

beforeAll(async () => {
  const published = ['10.1.0.101']
  const policy = { name: 'ring', slowStartMs: 0 }
  const overrides = {
    h1: { published, policy },
    // h2 divides clients among its workers, whoever hands their flows over; and so does h3 with those that it serves.
    h2: { published: [...published, '10.1.0.102'], policy, datapath: { engine: 'tun', workers: 2 } },
    h3: { policy, datapath: { engine: 'tun', workers: 2 } },
    h4: { policy },
  }
  lab = await labUp({ name: NAME, policy: 'ring', overrides })
  address = published[0]!
  await agreed(lab, ['h1', 'h2', 'h3', 'h4'])
})
afterAll(() => labDown(NAME))
afterEach(async () => {
  await Promise.all(loads.splice(0).map((load) => load.end()))
})

/** Host whose daemon announces the address. */
async function vipOwner(): Promise<string> {
  const announces = async (host: string): Promise<boolean> => {
    const status = await lab.status(host).catch(() => undefined)
    return status?.announces.includes(address) ?? false
  }
  return await eventually(
    'an announcer',
    async () => ((await announces('h1')) ? 'h1' : (await announces('h2')) ? 'h2' : 'nobody'),
    (host) => host !== 'nobody',
  )
}

/** Opens long-lived connections on which every byte that comes back is verified, spread over all four hosts. */
async function flowsOnAll(): Promise<RecordedLoad> {
  const recorded = recordLoad(lab, [
    'flows',
    '--url',
    `http://${address}`,
    '--connections',
    `${CONNECTIONS}`,
    '--interval-ms',
    '200',
    '--timeout-ms',
    '30000',
    '--duration-s',
    '180',
  ])
  loads.push(recorded)
  await eventually(
    'connections on all hosts',
    () => recorded.flows.at(-1),
    (latest) => latest?.open === CONNECTIONS && Object.keys(latest.byHost).length === 4,
  )
  return recorded
}

/** Waits until verified bytes have moved on every connection, after the call, for two seconds. */
async function allGoOn(recorded: RecordedLoad, resets: ReturnType<typeof watchResets>): Promise<void> {
  const start = recorded.flows.at(-1)!
  await eventually(
    'connections that move',
    () => recorded.flows.at(-1)!,
    (now) => now.second >= start.second + 4 && Object.keys(now.stalledByHost).length === 0,
  )
  const last = recorded.flows.at(-1)!
  expect(resets.seen(), JSON.stringify(last)).toEqual([])
  expect([last.open, last.broken, last.corrupted], JSON.stringify(last)).toEqual([CONNECTIONS, 0, 0])
  expect(last.verifiedBytes).toBeGreaterThan(start.verifiedBytes)
}

/** Watches RSTs that leave from the published address, by host. */
function watchResets(): { seen: () => string[]; stop: () => void } {
  const filter = `src host ${address} and tcp[tcpflags] & tcp-rst != 0`
  const lines: string[] = []
  const children = lab.hosts.map(({ name }) => {
    const child = lab.spawn(name, ['tcpdump', '-l', '-n', '-i', 'eth0', filter], ['ignore', 'pipe', 'ignore'])
    child.stdout!.on('data', (chunk: Buffer) => {
      for (const line of chunk.toString().split('\n')) if (line.includes('Flags [R')) lines.push(`${name} ${line}`)
    })
    return child
  })
  return { seen: () => lines, stop: () => children.forEach((child) => child.kill('SIGTERM')) }
}

describe("when the VIP owner's daemon is killed, its connections", () => {
  it('survive failover and failback', async () => {
    const first = await vipOwner()
    const recorded = await flowsOnAll()
    const before = recorded.flows.at(-1)!
    const resets = watchResets()
    await sleep(500)
    await lab.killDaemon(first, 'SIGKILL')
    const second = first === 'h1' ? 'h2' : 'h1'
    expect(await vipOwner()).toBe(second)
    await allGoOn(recorded, resets)
    expect(recorded.flows.at(-1)!.byHost, 'where they were').toEqual(before.byHost)
    expect(logLines(lab, second).filter(({ event }) => event === 'pulled').length).toBeGreaterThan(0)

    await lab.startDaemon(first)
    await agreed(lab, ['h1', 'h2', 'h3', 'h4'])
    await vipOwner()
    await allGoOn(recorded, resets)
    resets.stop()
    await recorded.end()
    expect(resets.seen()).toEqual([])
  })
})
