/**
 * Backend servers in containers behind published ports. A node must treat their connections like connections to its own
 * sockets. All three nodes run containers, and h1 redirects everything to h2 and h3.
 */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { DrainJson } from '../../node/base/schema/drain-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { expectSurvival, openFlows } from './long-lived-flows.ts'
import {
  untilConverged,
  serversAnswer,
  startedNode,
  stopNode,
  SUPERVISED,
  untilEligible,
  type TestDaemon,
} from './hosts.ts'
import { eventually } from '../patience.ts'

const NAME = `cont${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
/** Number of connections that `openFlows` holds. */
const CONNECTIONS = 4

let lab: Lab
let p1: string
/** IPv6 VIP of h1. */
let p6: string
const daemons: Record<string, TestDaemon> = {}

beforeAll(async () => {
  const server = [
    join(import.meta.dirname, 'container.sh'),
    process.execPath,
    join(import.meta.dirname, '../../lab/server/main.ts'),
  ]
  const exits = { drainTimeoutMs: 1_000 }
  const services = [{ protocol: 'tcp', port: 80, check: { type: 'http', intervalMs: 1_000 } }]
  const local = { policy: { name: 'local' }, exits, services }
  lab = await labUp({
    name: NAME,
    segments: 1,
    hostsPerSegment: 3,
    family: 'both',
    daemons: false,
    // On h3 the port is published by a rule for arriving packets alone, as hand-written ones are.
    server: `[ $DPR_HOST = h3 ] && export NAT=prerouting; exec sh ${server.join(' ')}`,
    overrides: { h1: { policy: { name: 'router', slowStartMs: 0 }, exits, services }, h2: local, h3: local },
  })
  p1 = lab.host('h1').published[0]!
  p6 = lab.host('h1').published6[0]!
  await serversAnswer(lab)
  await Promise.all(HOSTS.map(start))
  await untilEligible(lab, ['h1'])
})
afterAll(() => labDown(NAME))

async function start(host: string): Promise<void> {
  daemons[host] = await startedNode(lab, host, { wrapper: SUPERVISED })
}

/** Connections that end on h2 and on h3, by what their daemons count as load and by what a drain would wait for. */
async function ends(): Promise<{ active: number; left: number }> {
  const figures = await Promise.all(
    ['h2', 'h3'].map(async (host) => ({
      active: (await lab.status(host)).activeFlows,
      left: (await controlGet<DrainJson>(lab.paths(host).socket, '/v1/drain')).local,
    })),
  )
  return { active: figures[0]!.active + figures[1]!.active, left: figures[0]!.left + figures[1]!.left }
}

async function areCounted(count: number): Promise<void> {
  await eventually(`${count} connections`, ends, ({ active, left }) => active === count && left === count)
}

describe('servers in containers', () => {
  it('are health-checked on the path that clients use, regardless of NAT rules for local traffic', async () => {
    const look = async () => {
      const peers = await lab.peers('h1')
      return peers.flatMap(({ name, services }) => services.map(({ health }) => `${name} ${health}`)).toSorted()
    }
    await eventually('health', look, (seen) => seen.join() === HOSTS.map((host) => `${host} healthy`).join())
    const checks = async () => (await Promise.all(HOSTS.map((host) => lab.status(host)))).flatMap((now) => now.checks)
    await eventually('checks', checks, (all) => all.length > 0 && all.every(({ tested }) => tested))
  })
})

describe('connections to containers', () => {
  it('are counted on the backend node until they close', async () => {
    const flows = [openFlows(lab, p1), openFlows(lab, p6)]
    await Promise.all(flows.map((some) => expectSurvival(some)))
    await areCounted(2 * CONNECTIONS)
    await Promise.all(flows.map((some) => some.end()))
    await areCounted(0)
  })

  it('survive a restart or crash of the daemons on their path, over IPv4 and IPv6', async () => {
    // One address family after the other, so that each gets connections on both backend nodes.
    const flows = [openFlows(lab, p1)]
    await flows[0]!.untilOpen()
    flows.push(openFlows(lab, p6))
    const expectAllSurvive = () => Promise.all(flows.map((some) => expectSurvival(some)))
    await expectAllSurvive()
    for (const [host, signal] of [
      ['h1', 'SIGKILL'],
      ['h2', 'SIGTERM'],
      ['h3', 'SIGKILL'],
    ] as const) {
      await stopNode(daemons[host]!, signal)
      await start(host)
      await untilConverged(lab, HOSTS)
      await expectAllSurvive()
    }
    await areCounted(2 * CONNECTIONS)
    await Promise.all(flows.map((some) => some.end()))
  })

  it('survive the removal of the qdisc by another program', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    for (const host of HOSTS) {
      const { stderr } = await lab.exec(host, ['tc', 'qdisc', 'del', 'dev', 'eth0', 'clsact'])
      expect(stderr).toBe('')
    }
    await expectSurvival(flows)
    await eventually(
      'steering',
      () => Promise.all(HOSTS.map((host) => lab.status(host))),
      (statuses) => statuses.every(({ steering }) => steering === 'on'),
    )
    await expectSurvival(flows)
    await flows.end()
  })

  it('survive the loss of the entry node: the new VIP owner looks up the flows', async () => {
    const flows = openFlows(lab, p1)
    await expectSurvival(flows)
    await lab.killHost('h1')
    await eventually(
      `an announcer of ${p1}`,
      () => Promise.all(['h2', 'h3'].map((host) => lab.status(host))),
      (statuses) => statuses.some(({ announces }) => announces.includes(p1)),
    )
    await expectSurvival(flows)
    await lab.restoreHost('h1')
    await untilConverged(lab, HOSTS)
    await expectSurvival(flows)
    await flows.end()
  })
})
