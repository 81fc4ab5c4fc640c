/**
 * Daemon crashes in NAT mode. On a backend node, sockets are bound to the VIP while redirected packets are addressed to
 * the node IP, so the reverse translation must continue without the daemon. When the VIP owner's daemon is killed, the
 * new owner recovers the flows from the same sockets.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import type { SteadyClient } from '../../lab/load/clients.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { sh, untilEligible, untilStatus, untilSteeringFilters } from '../integration/hosts.ts'
import { expectSurvival, flowsByHost, openFlows } from '../integration/long-lived-flows.ts'

const name = `natf${process.pid}`
const P = '10.1.0.101'
/** Time for which the connections are observed after a daemon has ended or started. */
const OBSERVE_MS = 3_000
let lab: Lab

beforeAll(async () => {
  // h1 publishes the one address and serves nothing; h2 shares its segment, h3 is behind a router.
  lab = await labUp({ name, segments: 2, hostsPerSegment: 2, policy: 'router', addressing: 'nat' })
})
afterAll(() => labDown(name))

/** Opens 30 connections, and checks that every backend node serves some of them. */
async function openOnAllBackends(): Promise<SteadyClient> {
  await untilEligible(lab, ['h1'])
  const flows = openFlows(lab, P, 30, 100)
  await expectSurvival(flows)
  for (const host of ['h2', 'h3', 'h4']) expect(flowsByHost(flows)[host], host).toBeGreaterThan(0)
  return flows
}

async function killBackendDaemon(victim: string): Promise<void> {
  await lab.killDaemon(victim, 'SIGKILL')
  await untilSteeringFilters(lab, victim, 0)
}

it.each(['h2', 'h3'])(
  'the daemon of backend node %s is killed: its connections survive, because the kernel keeps restoring the VIP',
  async (victim) => {
    const flows = await openOnAllBackends()
    await killBackendDaemon(victim)
    await expectSurvival(flows, OBSERVE_MS)
    const peer = async () => (await lab.peers('h1')).find((one) => one.name === victim)!
    await eventually(`${victim} as seen by h1`, peer, ({ eligible }) => !eligible)
    await lab.startDaemon(victim)
    await untilEligible(lab, ['h1'])
    await expectSurvival(flows, OBSERVE_MS)
  },
)

it("without the tc classifier, a backend node's connections pause until its daemon is back, and are not reset", async () => {
  const flows = await openOnAllBackends()
  const served = flowsByHost(flows)['h3']
  await sh(lab, 'h3', 'tc filter del dev eth0 ingress prio 48120')
  await killBackendDaemon('h3')
  const paused = (): number => {
    const { stalls, atMs } = flows.seconds.at(-1)!
    return stalls.filter(({ id, fromMs }) => flows.opened.get(id)!.host === 'h3' && atMs - fromMs > 2_000).length
  }
  await eventually('paused connections', paused, (count) => count === served)
  await lab.startDaemon('h3')
  await untilEligible(lab, ['h1'])
  await expectSurvival(flows)
})

it("the VIP owner's daemon is killed: its flows survive failover and failback", async () => {
  const flows = await openOnAllBackends()
  const untilOwner = (host: string) => untilStatus(lab, host, ({ announces }) => announces.includes(P))
  await lab.killDaemon('h1', 'SIGKILL')
  await untilOwner('h2')
  await expectSurvival(flows, OBSERVE_MS)
  await lab.startDaemon('h1')
  await untilOwner('h1')
  await expectSurvival(flows, OBSERVE_MS)
})
