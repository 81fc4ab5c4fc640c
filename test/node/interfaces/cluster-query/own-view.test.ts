/** The short view of the cluster against the full one. */
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import type { Member } from '../../../../gossip/types.ts'
import { conditionsOfNode } from '../../../../node/interfaces/status/cluster-conditions.ts'
import { ownView } from '../../../../node/interfaces/cluster-query/own-view.ts'
import { peersJson } from '../../../../node/interfaces/status/status.ts'
import { NO_EJECTIONS, type Ejection } from '../../../../node/state/inputs.ts'
import { ServiceStore } from '../../../../node/state/services/store.ts'
import { clusterStateOf } from '../../cluster-states.ts'
import { statusOf } from '../../features/ownership/roles/role-clusters.ts'
import { A, B, C, memberWith, servicesFrom } from '../../state/services/fixtures.ts'
import { manyServices } from '../display/service-clusters.ts'

const IPV6 = '2001:db8::101'
const SETTINGS = ['', '', 'nodes: [h2]', `vips: [${B}]`, `vips: [${C}]`, 'check: { type: tcp }, mode: single-primary']
const { current: stored } = new ServiceStore(
  servicesFrom(SETTINGS.map((keys, at) => `{ name: s${at}, protocol: tcp, port: ${80 + at}, ${keys} }`).join()),
)
const service = fc.constantFrom(...SETTINGS.map((_, at) => `s${at}`))
const faults = fc.array(fc.tuple(service, fc.constantFrom('failing', 'refused')), { maxLength: 8 })
const node = fc.record({
  health: faults.map((pairs) => new Map(pairs)),
  ipv6Health: faults.map((pairs) => new Map(pairs)),
  status: fc.constantFrom('alive', 'alive', 'suspect', 'dead', 'left'),
  draining: fc.boolean(),
  ejected: fc.array(service, { maxLength: 1 }),
})

test('omitting the healthy services changes no condition', async () => {
  const nodes = fc.array(node, { minLength: 1, maxLength: 3 })
  const property = fc.property(nodes, fc.subarray([A, B, IPV6]), (some, homes) => {
    const members = some.map(({ status, draining, ...serving }, at): Member => {
      const made = memberWith(`h${at + 1}`, stored.table.all, serving)
      const record = { ...made.record, draining, routesIpv6: true, accepts: homes, homes: at === 0 ? homes : [] }
      const announces = record.homes.map((address) => ({ address, epoch: 1 }))
      return { ...made, record: { ...record, announces }, status: at === 0 ? 'alive' : status }
    })
    const ejected = members.flatMap(({ record: { id, name } }, at) =>
      some[at]!.ejected.map((one): Ejection => ({
        id,
        node: name,
        service: one,
        family: 'ipv4',
        stage: 'unknown',
        sinceMs: 0,
      })),
    )
    const state = clusterStateOf({
      members,
      stored,
      announced: new Set(homes),
      ejections: { ...NO_EJECTIONS, ejected },
    })
    const status = statusOf(state)
    const view = ownView(state, status, [])
    const hosts = peersJson(state).map((peer, at) => ({ ...view.hosts[at], ...peer }))
    expect(conditionsOfNode(view)).toEqual(conditionsOfNode({ ...view, hosts, services: status.serviceSettings }))
  })
  await fc.assert(property, { seed: 1, numRuns: 200 })
})

test('healthy services do not add to the view', () => {
  const many = new ServiceStore(servicesFrom(manyServices(64))).current
  const state = clusterStateOf({ members: ['h1', 'h2'].map((name) => memberWith(name, many.table.all)), stored: many })
  const { hosts, services } = ownView(state, statusOf(state), [])
  expect([services.length, ...hosts.map((host) => host.services.length)]).toEqual([0, 1, 1])
})
