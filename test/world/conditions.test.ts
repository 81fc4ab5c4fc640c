/** Conditions of whole daemons, in the status, the cluster status, the events and the log. */
import { expect, test } from 'vitest'
import { isIpv4, SOURCE_AT } from '../../lab/world/network/frames.ts'
import { addressesOf } from '../../lab/world/spec.ts'
import { logLineOf } from '../../lab/world/timeline.ts'
import { ClientMachine } from '../../lab/world/traffic/client-machine.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { u32 } from '../../system/ip/bytes.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'

test('a condition is raised without a status request, reaches the peers, and is cleared', () =>
  inCluster({}, async (cluster) => {
    await cluster.reload('h3', { nopreempt: true })
    await cluster.pass(312_000)
    expect(await cluster.events('condition-raised', ['h2'])).toEqual([expect.stringMatching(/^nopreempt-differs: /u)])
    const { conditions, warnings } = await cluster.status('h2')
    expect(conditions).toMatchObject([{ code: 'nopreempt-differs', severity: 'warning', text: warnings[0] }])
    expect((await cluster.get<ClusterJson>('h3', 'cluster/status')).conditions).toContainEqual(
      expect.objectContaining({ code: 'nopreempt-differs', reportedBy: 'h2' }),
    )
    await cluster.reload('h3', { nopreempt: false })
    await cluster.pass(12_000)
    expect(await cluster.events('condition-cleared', ['h2'])).toHaveLength(1)
    expect((await cluster.status('h2')).conditions).toEqual([])
  }))

test('a new node warns until it meets a seed', () => {
  let reconnect: () => void
  return inCluster({ prepare: (cluster) => (reconnect = cluster.partition(['h3'])) }, async (cluster) => {
    await cluster.pass(15_000)
    expect((await cluster.status('h3')).conditions).toContainEqual(
      expect.objectContaining({ code: 'seeds-unreachable', severity: 'warning' }),
    )
    reconnect()
    await cluster.pass(30_000)
    expect((await cluster.status('h3')).conditions).toEqual([])
    expect((await cluster.events('condition-raised', ['h1', 'h2'])).join()).not.toContain('seeds-unreachable')
  })
})

/** Returns the lines about conditions in a node's log, without asking the node for anything. */
function logOf(cluster: Cluster, name: string): string[] {
  return cluster.site.world.timeline.entries
    .flatMap(logLineOf)
    .filter(({ node, fields }) => node === name && fields['code'] !== undefined)
    .map(
      ({ level, event, fields }) =>
        `${event === 'condition-cleared' ? 'end' : level} ${fields['code']} ${fields['subject']}`,
    )
}

/** Time for the daemons to stop waiting for their peers. */
const STARTUP_MS = 8_000
const ON_H2 = { config: { services: [{ name: 'web', protocol: 'tcp', port: 80, nodes: ['h2'] }] } }

function all(...ends: (() => void)[]): () => void {
  return () => ends.forEach((end) => end())
}

/** Connects once per second. @returns a function that ends this */
function visit({ site: { world } }: Cluster, service: 'web' | 'db'): () => void {
  const [machine, address] = [new ClientMachine(world), addressesOf(world.spec)[0]!]
  const attempt = () =>
    machine.attempt({ service, address, client: 0 }, { target: address, isServable: true }, () => undefined)
  const timer = setInterval(attempt, 1_000)
  return () => clearInterval(timer)
}

test.for<[string, Setup, (cluster: Cluster) => () => void, string[]]>([
  ['the only server node dies', ON_H2, (c) => c.powerOff('h2'), ['warn service-unknown web', 'error node-dead h2']],
  ['the only server stops', ON_H2, (c) => c.node('h2').kill('server'), ['error service-down web']],
  ['a daemon crashes', {}, (c) => c.crash('h3'), ['error daemon-down h3']],
  [
    'its clients have lost their only server',
    ON_H2,
    (c) => all(c.powerOff('h2'), visit(c, 'web')),
    ['error service-down web'],
  ],
  [
    'its clients have lost the primary',
    { services: ['db'], prepare: promoteH2 },
    (c) => all(c.powerOff('h2'), visit(c, 'db')),
    ['error service-down db'],
  ],
  [
    'the quorum is lost with the owner of a VIP',
    { hooks: true, moves: { moveMs: 300 }, vips: 2 },
    (c) => all(c.powerOff('h2'), c.powerOff('h3')),
    ['warn majority-lost h1', 'warn address-owner-unknown 10.1.0.102', 'error node-isolated h1'],
  ],
])('a survivor logs by itself that %s, and the end', ([, setup, fail, lines]) =>
  inCluster(setup, async (cluster) => {
    await cluster.pass(STARTUP_MS)
    expect(logOf(cluster, 'h1')).toEqual([])
    const repair = fail(cluster)
    await cluster.within(15_000, () => lines.every((line) => logOf(cluster, 'h1').includes(line)))
    const ends = lines.map((line) => line.replace(/^\w+/u, 'end'))
    expect(logOf(cluster, 'h1').filter((line) => ends.includes(line))).toEqual([])
    repair()
    await cluster.within(30_000, () => ends.every((line) => logOf(cluster, 'h1').includes(line)))
  }),
)

test('a VIP that stays with an unreachable owner is said to answer', { tags: 'long' }, () =>
  inCluster({ nodes: 2 }, async (cluster) => {
    await cluster.pass(STARTUP_MS)
    const vip = parseIpv4(addressesOf(cluster.site.world.spec)[0]!)
    const hasVip = (frame: Uint8Array) =>
      isIpv4(frame) && [SOURCE_AT, SOURCE_AT + 4].some((at) => u32(frame, at) === vip)
    cluster.partition(['h2'], (frame) => !hasVip(frame))
    await cluster.pass(20_000)
    const { addresses, conditions } = await cluster.get<ClusterJson>('h2', 'cluster/status')
    expect(addresses).toMatchObject([{ announcer: null, unknown: true, answers: true }])
    expect(conditions!.find(({ about }) => about === 'address')!.text).toMatch(/answers .* unknown from here/u)
  }),
)

test('the line about a dead node names its node IP', () =>
  inCluster({ mode: 'node-ip', layout: 'two-nics' }, async (cluster) => {
    cluster.powerOff('h2')
    const { entries } = cluster.site.world.timeline
    await cluster.within(15_000, () => entries.some(({ text }) => /^ERROR .* node IP 10\.3\.0\.2 /u.test(text)))
  }))

function promoteH2(cluster: Cluster): void {
  for (const name of cluster.names) cluster.node(name).isPrimary = name === 'h2'
}

test('only the node itself logs that its server has stopped', () =>
  inCluster({}, async (cluster) => {
    await cluster.pass(STARTUP_MS)
    cluster.node('h2').kill('server')
    await cluster.pass(12_000)
    expect(logOf(cluster, 'h2')).toContain('error server-refusing h2')
    expect([logOf(cluster, 'h1'), logOf(cluster, 'h3')]).toEqual([[], []])
  }))

test('a node that starts before its peers, or wakes from a stall, logs no outage of theirs', () =>
  inCluster(ON_H2, async (cluster) => {
    const [first, ...others] = cluster.names.map((name) => cluster.powerOff(name))
    first!()
    await cluster.within(30_000, () => cluster.node('h1').daemon?.isReady === true && cluster.running.length === 1)
    await cluster.status('h1')
    all(...others)()
    await cluster.pass(20_000)
    const resume = cluster.stall('h1')
    await cluster.pass(10_000)
    resume()
    await cluster.pass(12_000)
    expect(
      logOf(cluster, 'h1').filter((line) => /^\w+ (?:service|node-dead|node-isolated|daemon)/u.test(line)),
    ).toEqual([])
  }))

test('a node that was isolated raises no alarm about the peers that it meets a moment later', () =>
  inCluster({}, async (cluster) => {
    await cluster.pass(STARTUP_MS)
    const resumes = [cluster.stall('h2'), cluster.stall('h3')]
    await cluster.within(15_000, () => logOf(cluster, 'h1').includes('error node-isolated h1'))
    const before = logOf(cluster, 'h1').length
    resumes[0]!()
    await cluster.within(15_000, () => logOf(cluster, 'h1').includes('end node-isolated h1'))
    await cluster.pass(1_000)
    resumes[1]!()
    await cluster.pass(15_000)
    const later = logOf(cluster, 'h1').slice(before)
    expect(later.filter((line) => /^error (?:node|daemon)/u.test(line))).toEqual([])
  }))
