/** What whole daemons say about a peer that sends no gossip, and how the merged events show a partition. */
import { expect } from 'vitest'
import { GOSSIP_PORT } from '../../lab/simulate/identities.ts'
import { hasPort } from '../../lab/world/network/frames.ts'
import type { ClusterEventsJson, ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { mergeEvents } from '../../node/interfaces/cluster-query/merged-events.ts'
import { eventSummariesOf } from '../../node/interfaces/display/event-summaries.ts'
import { statesText, withStates } from '../../node/interfaces/display/states.ts'
import { firstInCi } from '../long.ts'
import { inCluster, type Cluster, type Setup } from './cluster.ts'
import { KEY_FILE } from './rotation.ts'

async function replaceKey(c: Cluster): Promise<void> {
  c.node('h3').disk.set(KEY_FILE, Buffer.from(`/key/swarm/psk/1.0.0/\n/base16/\n${'ab'.repeat(32)}\n`))
  await c.reload('h3', {})
}

firstInCi(2).each<[string, (c: Cluster) => unknown, state: string, condition: RegExp]>([
  [
    'a blocked gossip port',
    (c) => c.partition(['h3'], (frame) => hasPort(frame, GOSSIP_PORT)),
    'no gossip (host answers)',
    /get no answer, but its daemon answers path probes; whether it serves is unknown from here; check whether a firewall/u,
  ],
  ['another key', replaceKey, 'no gossip (handshake failed)', /handshake at its gossip port fails.*key fingerprints/u],
  ['a crash', (c) => c.crash('h3'), 'no gossip (connection refused)', /refuses connections.*systemctl.*firewall/u],
  ['a hung daemon', (c) => c.stall('h3'), 'no gossip (no handshake)', /accepts connections, but no handshake/u],
  ['a power loss', (c) => c.powerOff('h3'), 'dead (no answer)', /get no answer.*; check the host/u],
])('%s is described by what was observed', (_name, fail, state, condition) =>
  inCluster({}, async (c) => {
    await fail(c)
    await c.pass(16_000)
    const { hosts, conditions = [] } = await c.get<ClusterJson>('h1', 'cluster/status')
    expect(statesText(withStates(hosts).find(({ name }) => name === 'h3')!)).toBe(state)
    const texts = conditions.map(({ text, remedy }) => `${text}; ${remedy}`).join('\n')
    expect(texts).toMatch(condition)
    const logged = c.site.world.timeline.entries.map(({ text }) => text).join('\n')
    expect(texts + logged).not.toMatch(/is down|is dead|not running/u)
  }),
)

firstInCi().each<[string, Setup, (c: Cluster) => () => void, string, string]>([
  ['a cut cable', {}, (c) => c.unplug('h3'), 'h3 was cut off from h1, h2', 'h3 was reconnected'],
  [
    'a cut cable at a node IP',
    { mode: 'node-ip' },
    (c) => c.isolate('h3'),
    'h3 was cut off from h1, h2',
    'h3 was reconnected',
  ],
  ["a cut cable at the VIP's owner", {}, (c) => c.unplug('h1'), 'h1 was cut off from h2, h3', 'h1 was reconnected'],
  ['two nodes', { nodes: 2 }, (c) => c.isolate('h2'), 'h1 and h2 lost contact with each other', 'h1 and h2 regained'],
  [
    'an even split',
    { nodes: 4 },
    (c) => c.partition(['h1', 'h2']),
    'h1, h2 on one side and h3, h4 on the other lost contact',
    'h1, h2 on one side and h3, h4 on the other regained',
  ],
  ['a power loss', {}, (c) => c.powerOff('h3'), 'h1, h2 lost contact with h3', 'h3 is back'],
])('the timeline after %s', (_name, setup, cut, begun, ended) =>
  inCluster(setup, async (c) => {
    await c.pass(12_000)
    const fromMs = Date.now()
    const repair = cut(c)
    await c.pass(12_000)
    repair()
    await c.pass(10_000)
    const { events } = await c.get<ClusterEventsJson>('h2', 'cluster/events')
    const texts = eventSummariesOf(mergeEvents(events)).flatMap(({ at, text }) => (at >= fromMs ? text : []))
    const aboutContact = texts.filter((text) => /contact|cut off|connected|is back|missed|gossip|node-/u.test(text))
    expect(aboutContact).toEqual([expect.stringContaining(begun), expect.stringContaining(ended)])
  }),
)
