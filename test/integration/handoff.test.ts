/**
 * Flow sync with several TUN workers. When the VIP owner's daemon is killed, the new owner must give each synced flow to
 * the worker that sees its packets. h1 and h2 both list the VIP, so either can own it.
 */
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { dprJson, logLines } from './hosts.ts'
import { eventually } from '../patience.ts'
import { expectSurvival, flowsByHost, openFlows } from './long-lived-flows.ts'
import { capture } from './pcap.ts'

const NAME = `hand${process.pid}`
const CONNECTIONS = 90
/** Time for which the connections are observed after each change of the VIP owner. */
const OBSERVE_MS = 4_000

let lab: Lab
let address: string

beforeAll(async () => {
  const published = ['10.1.0.101']
  const policy = { name: 'ring', slowStartMs: 0 }
  const overrides = {
    h1: { published, policy },
    // h2 divides clients among its workers, whoever hands their flows over; and so does h3 with those that it serves.
    h2: { published: [...published, '10.1.0.102'], policy, datapath: { engine: 'tun', workers: 2 } },
    h3: { policy, datapath: { engine: 'tun', workers: 2 } },
  }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, policy: 'ring', overrides })
  address = published[0]!
})
afterAll(() => labDown(NAME))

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

it("connections survive failover and failback when the VIP owner's daemon is killed", async () => {
  const first = await vipOwner()
  const flows = openFlows(lab, address, CONNECTIONS, 200)
  await expectSurvival(flows)
  expect(Object.keys(flowsByHost(flows))).toHaveLength(3)
  const filter = `src host ${address} and tcp[tcpflags] & tcp-rst != 0`
  const resets = await capture(lab, 'client', join(lab.paths('h1').directory, 'client.pcap'), filter)
  await lab.killDaemon(first, 'SIGKILL')
  const second = first === 'h1' ? 'h2' : 'h1'
  expect(await vipOwner()).toBe(second)
  await expectSurvival(flows, OBSERVE_MS)
  expect(logLines(lab, second).filter(({ event }) => event === 'pulled').length).toBeGreaterThan(0)

  await lab.startDaemon(first)
  const result = await dprJson(lab, first, 'status', '--wait', '--nodes', '3', '--timeout', '5min')
  expect(result).toMatchObject({ settled: true, nodes: ['h1', 'h2', 'h3'], unverified: [] })
  for (const { name } of lab.hosts) {
    expect((await lab.peers(name)).filter(({ eligible }) => !eligible)).toEqual([])
    expect((await lab.status(name)).addresses).toContainEqual(expect.objectContaining({ address, announcer: second }))
  }
  await expectSurvival(flows, OBSERVE_MS)
  expect(await resets()).toEqual([])
})
