/** The upkeep of the rules and routes for routed clients. The host forwards, and its commands are fakes. */
import { execFileSync } from 'node:child_process'
import { beforeAll, expect, it } from 'vitest'
import type { HostContext } from '../../../datapath/host/host-context.ts'
import { RoutedClients } from '../../../datapath/host/routed-clients.ts'
import type { RoutedPlan } from '../../../datapath/host/routed-rules.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'

const PLAN: RoutedPlan = {
  interfaces: ['eth0'],
  addresses: [{ address: '10.77.0.101', interface: 'eth0', owner: 'other' }],
  rules: [{ addresses: ['10.77.0.101'], protocol: 'tcp', ports: [{ first: 80, last: 80 }], action: 'leave' }],
  nodeIps: [],
  leaseSeconds: 2,
  isStarting: false,
}

beforeAll(() => {
  enterOwnNetworkNamespace()
  execFileSync('sh', ['-ec', 'ip link add eth0 type veth peer name box; echo 1 >/proc/sys/net/ipv4/ip_forward'])
})

function fakeHost() {
  const kernel = { refusesRoutes: false }
  const run = async (_tool: string, args: string[]) => {
    if (kernel.refusesRoutes && args.includes('-batch')) throw new Error('refused')
    return '[]'
  }
  const journal = async () => ({ entries: {}, record: async () => undefined })
  const context = { commands: { run }, tables: { write: async () => undefined }, journal }
  return { kernel, routed: new RoutedClients(context as unknown as HostContext) }
}

it('a refused route fails no host update, and is reported until it has been added', async () => {
  const { kernel, routed } = fakeHost()
  await routed.follow(PLAN)
  kernel.refusesRoutes = true
  await routed.restoreRoutes()
  expect(routed.isCurrent(PLAN)).toBe(false)
  await expect(routed.follow(PLAN)).rejects.toThrow('refused')
  await expect(routed.follow(PLAN)).rejects.toThrow('refused')
  kernel.refusesRoutes = false
  await routed.follow(PLAN)
  expect(routed.isCurrent(PLAN)).toBe(true)
})

it.each([
  { name: 'with', plan: PLAN, isCurrent: false },
  { name: 'without', plan: { ...PLAN, interfaces: ['eth0', 'box'] }, isCurrent: true },
])('after a ruleset change, a host $name rules is current: $isCurrent', async ({ name, plan, isCurrent }) => {
  const { routed } = fakeHost()
  await routed.follow(plan)
  execFileSync('nft', [`add table inet site_${name}`])
  expect(routed.isCurrent(plan)).toBe(isCurrent)
})
