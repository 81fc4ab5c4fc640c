/** The chaos test's verdicts on scripted client reports. The VIP is at h1, and times are in ms. */
import { expect, it, onTestFinished } from 'vitest'
import type { SteadyClient } from '../../../lab/load/clients.ts'
import type { SteadyEnded } from '../../../lab/load/steady.ts'
import { ChaosHistory } from '../chaos-history.ts'
import { ChaosLedger, type ChaosTotals } from '../chaos-ledger.ts'
import type { FaultCluster } from '../cluster.ts'

const address = '10.1.0.101'
const FLOW = { id: 1, kind: 'idle', port: 999, address, host: 'h2', startedMs: 0, atMs: 1 }
const LATE = { startedMs: 30_000, atMs: 37_000 }
const STRAYED = { kind: 'udp', strays: 10, strayMsMax: 4_000 } as const

interface Script {
  flow?: Partial<SteadyEnded>
  how?: SteadyEnded['how']
  /** The host that is down from 1 s to 5 s. */
  down?: string
  lagMs?: number
  owners?: string[]
}

it.each<[string, Script, string[], Partial<ChaosTotals>]>([
  ['a closed connection', {}, [], { connections: 1, lost: 0 }],
  ['a reset connection', { how: 'rst', lagMs: 9_000 }, ['connections survive'], { lost: 1 }],
  ['corrupted data from a dead host', { how: 'corrupted', down: 'h2' }, ['corrupted'], { lost: 1 }],
  ['a late RST', { how: 'rst', down: 'h2' }, ['dead connections are reset'], { lostWithHost: 1 }],
  [
    'a late RST after the entry node died',
    { how: 'rst', down: 'h1', flow: { host: 'h1' } },
    [],
    { unresetWithEntryNode: 1 },
  ],
  ['a slow handshake', { flow: LATE }, ['new connections succeed'], {}],
  ['a slow handshake of a starved client', { flow: LATE, lagMs: 9_000 }, [], { lateWhileStarved: 1 }],
  ['a UDP session that left a live backend', { flow: STRAYED, down: 'h1' }, [], { strayMsMax: 4_000 }],
  ['a UDP session that left a dead backend', { flow: STRAYED, down: 'h2' }, [], { strayMsMax: 0 }],
  ['a flapping VIP', { owners: ['h2', 'h1', 'h2', 'h1'] }, ['moves are bounded'], {}],
])('%s', (_, { flow, how = 'closed', down, lagMs = 0, owners = [] }, verdicts, totals) => {
  const client = {
    opened: new Map([
      [1, { ...FLOW, ...flow }],
      [2, { ...FLOW, id: 2, startedMs: 6_000, atMs: 6_001 }],
    ]),
    ended: new Map([[1, { ...FLOW, ...flow, how, atMs: 60_000, code: null }]]),
    seconds: [{ atMs: 31_000, lagMsMax: lagMs }],
  } as unknown as SteadyClient
  const cluster = {
    mode: 'floating-vip',
    observer: { announcements: [], resets: [] },
    muted: [],
    addresses: () => [],
  } as unknown as FaultCluster
  const ledger = new ChaosLedger(client, () => undefined)
  const history = new ChaosHistory(cluster, client, ledger)
  onTestFinished(() => history.end())
  ledger.history.moves.push({ atMs: 0, subject: address, to: 'h1' })
  ledger.history.changes.push({ atMs: 5_000, active: [] })
  if (down !== undefined) ledger.history.outages.push({ host: down, what: 'host', fromMs: 1_000, toMs: 5_000 })
  cluster.observer.announcements.push(...owners.map((port, i) => ({ atMs: 6_000 + i * 1_000, address, port, mac: '' })))
  expect(history.judge()).toEqual(verdicts.map((text) => expect.stringContaining(text)))
  expect([history.judge(), ledger.totals]).toMatchObject([[], totals])
})
