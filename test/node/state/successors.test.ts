/** The services that a drain of this node would leave without a healthy backend node. */
import { expect, test } from 'vitest'
import type { Member, MemberRecord } from '../../../gossip/types.ts'
import { lastServicesOf } from '../../../node/state/successors.ts'
import type { Health } from '../../../node/state/services/service.ts'
import { serviceTableOf } from '../../../node/state/services/table.ts'
import { clusterStateOf, found } from '../cluster-states.ts'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import { A, B, configWith, memberWith, type NodeState } from './services/fixtures.ts'

const V6 = '2001:db8::1'
const config = configWith(`{ name: web, protocol: tcp, port: 443 },
  { name: mail, protocol: tcp, port: 25, vips: [${A}], nodes: [role=mail] }`)
const labels = { role: 'mail' }
const web = (health: Health) => new Map([['web', health]])

function member(name: string, state: NodeState, record: Partial<MemberRecord> = {}): Member {
  const one = memberWith(name, serviceTableOf(config).all, { labels, ...state })
  const addresses = { homes: one.self ? [A, B, V6] : [], accepts: [A, B, V6], routesIpv6: true }
  return { ...one, record: { ...one.record, ...addresses, ...record } }
}

const refusedAtB = { name: 'web', protocol: 'tcp' as const, port: 443, health: 'healthy' as const, addresses: [B] }

test.each<[string, NodeState, Member[], string[]]>([
  ['a healthy peer', {}, [member('h2', {})], []],
  ['no peer', {}, [], ['web', 'mail']],
  ['a draining peer', {}, [member('h2', {}, { draining: true })], ['web', 'mail']],
  ['a dead peer', {}, [{ ...member('h2', {}), status: 'dead' }], ['web', 'mail']],
  ['a peer with one failing service', {}, [member('h2', { health: web('failing') })], ['web']],
  ['a peer that does not run a service', {}, [member('h2', { labels: {} })], ['mail']],
  ['one peer for each service', {}, [member('h2', { labels: {} }), member('h3', { health: web('refused') })], []],
  ['a service that is down everywhere', { health: web('failing') }, [member('h2', { health: web('failing') })], []],
  ['a peer without an IPv6 server', {}, [member('h2', { ipv6Health: web('refused') })], ['web over IPv6']],
  ['a peer that refuses one VIP', {}, [member('h2', { unserved: [refusedAtB] })], [`web at ${B}`]],
  ['a VIP that all nodes refuse', { unserved: [refusedAtB] }, [member('h2', { unserved: [refusedAtB] })], []],
])('with %s', (_what, own, peers, last) => {
  const engine = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: found('up', 'up') }
  const members = [member('h1', own), ...peers]
  expect(lastServicesOf(clusterStateOf({ members, services: config.services, labels, engine }))).toEqual(last)
})
