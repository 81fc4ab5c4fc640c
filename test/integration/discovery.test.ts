/**
 * Peer discovery without seeds. Four daemons share one segment and form two clusters with different keys. They discover
 * their peers by mDNS, and later rejoin using only the saved member list.
 */
import { chmodSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { newClusterKey } from '../../lab/files.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import {
  untilConverged,
  logLines,
  metric,
  metricsText,
  startedNode,
  stopNode,
  writeConfig,
  type LogLine,
  type TestDaemon,
} from './hosts.ts'
import { INCOMPLETE_REASON } from '../../gossip/rate-limit.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `find${process.pid}`
const ONE = ['h1', 'h2'] as const
const TWO = ['h3', 'h4'] as const
const GOSSIP_PORT = 7_600
/** Time for several questions and answers of everybody. */
const WATCH_MS = 5_000

const directory = temporaryDirectory('find')
let lab: Lab
const daemons = new Map<string, TestDaemon>()

beforeAll(async () => {
  const key = join(directory, 'two.key')
  writeFileSync(key, newClusterKey(), { mode: 0o600 })
  chmodSync(key, 0o600)
  const alone = { gossip: { port: GOSSIP_PORT, seeds: [] } }
  const overrides = Object.fromEntries([
    ...ONE.map((host) => [host, alone] as const),
    ...TWO.map((host) => [host, { ...alone, clusterKeyFile: key }] as const),
  ])
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 4, daemons: false, servers: false, overrides })
  for (const host of [...ONE, ...TWO]) daemons.set(host, await startedNode(lab, host))
})
afterAll(() => labDown(NAME))

async function names(host: string): Promise<string[]> {
  return (await lab.peers(host)).map(({ name }) => name).toSorted()
}

/**
 * Lines of a host's log about strangers and multicast. A node that dials twice hangs up on the slower connection, and nobody is
 * known for a member before the first: so a handshake with one of its own that was not completed does not count.
 */
function complaints(host: string): LogLine[] {
  const cluster: readonly string[] = [ONE, TWO].find((hosts: readonly string[]) => hosts.includes(host))!
  const own = new Set(cluster.map((member) => lab.host(member).address))
  const isGivenUp = ({ address, reason }: LogLine): boolean =>
    reason === INCOMPLETE_REASON && typeof address === 'string' && own.has(address)
  return logLines(lab, host).filter((line) => line.event === 'mdns' || (line.event === 'stranger' && !isGivenUp(line)))
}

async function restarted(host: string, changes: Readonly<Record<string, unknown>>): Promise<TestDaemon> {
  expect(await stopNode(daemons.get(host)!)).toEqual({ code: 0, signal: null })
  const config = writeConfig(lab, host, join(lab.paths(host).directory, 'changed.yaml'), changes)
  const daemon = await startedNode(lab, host, { config })
  daemons.set(host, daemon)
  return daemon
}

describe('without seeds', () => {
  it('nodes with the same key find each other, and two clusters on one segment never merge', async () => {
    await untilConverged(lab, ONE)
    await untilConverged(lab, TWO)
    await sleep(WATCH_MS)
    for (const host of ONE) expect(await names(host)).toEqual([...ONE])
    for (const host of TWO) expect(await names(host)).toEqual([...TWO])
    for (const host of [...ONE, ...TWO]) {
      expect(complaints(host), host).toEqual([])
      expect(await metric(lab, host, 'dpr_mdns_events_total{event="hints"}'), host).toBeGreaterThan(0)
      expect(await metric(lab, host, 'dpr_mdns_events_total{event="errors"}'), host).toBe(0)
    }
  })

  it('the reference lists every gossip event counter', async () => {
    const reference = readFileSync(join(import.meta.dirname, '../../docs/reference/counters.md'), 'utf8')
    const text = await metricsText(lab, 'h1')
    const events = [...text.matchAll(/^dpr_gossip_events_total\{event="([^"]+)"\}/gmu)].map((match) => match[1]!)
    expect(events.length).toBeGreaterThan(10)
    expect(events.filter((event) => !reference.includes(`\n| \`${event}\` |`))).toEqual([])
  })

  it('a node that left rejoins from its saved member list, without discovery', async () => {
    const kept = () => readFileSync(join(lab.paths('h1').state, 'members.json'), 'utf8')
    await eventually('members.json', kept, (text) => text.includes('10.1.0.2:7600'))
    await restarted('h1', { gossip: { port: GOSSIP_PORT, seeds: [], mdns: false } })
    await untilConverged(lab, ONE)
    expect(await metric(lab, 'h1', 'dpr_mdns_events_total{event="hints"}')).toBeNaN()
  })

  it('a corrupt member list is logged, ignored and replaced', async () => {
    await stopNode(daemons.get('h1')!)
    const file = join(lab.paths('h1').state, 'members.json')
    writeFileSync(file, '{"version":1,"members":[{"id"')
    const since = logLines(lab, 'h1').length
    daemons.set('h1', await startedNode(lab, 'h1'))
    await untilConverged(lab, ONE)
    const told = logLines(lab, 'h1')
      .slice(since)
      .filter(({ event }) => event === 'members-file')
    expect(told).toMatchObject([{ level: 'warn', reason: `ignoring ${file}: invalid JSON` }])
    await eventually(
      file,
      () => readFileSync(file, 'utf8'),
      (text) => text.includes('10.1.0.2:7600'),
    )
  })
})
