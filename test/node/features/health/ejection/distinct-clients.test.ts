/** A node that blocks a few clients, compared with a broken node that has few clients, in virtual time. */
import { describe, expect, it } from 'vitest'
import { simulate, type Outcome, type Traffic } from './traffic.ts'

const SEEDS = [1, 2, 3]
const FAULT_MS = 5_000
const CLIENTS = 60
const SETUPS = (['dsr', 'node-ip'] as const).flatMap((mode) =>
  (['drop', 'reject'] as const).flatMap((kind) =>
    // With affinity, client `first` and every third client after it belong to `victim`.
    [0, 1].map((first) => ({ mode, kind, first, victim: `h${first + 1}` })),
  ),
)

type Schedule = [atMs: number, client: number][]
/** One connection of each of the first clients, before the fault. */
const visits = (clients: number): Schedule => Array.from({ length: clients }, (_, client) => [1_000, client])
const retries = (client: number, everyMs: number, fromMs: number, toMs = 60_000): Schedule =>
  Array.from({ length: (toMs - fromMs) / everyMs }, (_, i) => [fromMs + i * everyMs, client])
const anyExcept = (excluded: readonly number[], clients = CLIENTS) => {
  const others = Array.from({ length: clients }, (_, i) => i).filter((client) => !excluded.includes(client))
  return (_nowMs: number, random: number) => others[Math.floor(random * others.length)]!
}
const ejections = ({ changes }: Outcome) => changes.filter(({ type }) => type === 'ejected')

describe.each(SETUPS)('$mode, $kind on $victim', ({ mode, kind, first, victim }) => {
  const blocking =
    (isBlocked: (client: number, nowMs: number) => boolean): NonNullable<Traffic['fault']> =>
    (node, nowMs, _random, client) =>
      node === victim && nowMs >= FAULT_MS && isBlocked(client, nowMs) ? kind : undefined
  /** A site with affinity, on which the victim blocks one client that keeps retrying. */
  const site = (more: Schedule = []) =>
    ({
      mode,
      placement: 'affinity',
      seconds: 50,
      rate: 1,
      client: anyExcept([first]),
      scheduled: [...visits(CLIENTS), ...retries(first, 500, FAULT_MS), ...more],
      fault: blocking((client) => client === first),
    }) satisfies Traffic

  it.each<{ name: string } & Partial<Traffic>>([
    { name: 'at 0.2 other connections a second', rate: 0.2 },
    { name: 'at 1 other connection a second' },
    { name: 'at 20 other connections a second', rate: 20 },
    { name: 'that retries 20 times a second', ...site(retries(first, 50, FAULT_MS)), rate: 20 },
    {
      name: 'that retries 20 times a second, with 2 % loss',
      ...site(retries(first, 50, FAULT_MS)),
      rate: 20,
      loss: () => 0.02,
    },
    { name: 'that made most connections before', ...site(retries(first, 20, 0, FAULT_MS)), rate: 0.2 },
    {
      name: 'with one other client',
      client: () => first + 3,
      scheduled: [[0, first], ...retries(first, 500, FAULT_MS)],
    },
    {
      name: 'and a second one',
      ...site(retries(first + 3, 500, FAULT_MS)),
      rate: 0.2,
      fault: blocking((client) => client === first || client === first + 3),
    },
    {
      name: 'and another one every 10 s',
      ...site([1, 2, 3].flatMap((i) => retries(first + 3 * i, 500, FAULT_MS + i * 10_000))),
      rate: 3,
      fault: blocking((client, nowMs) => client - first <= 3 * Math.floor((nowMs - FAULT_MS) / 10_000) && client < 12),
    },
  ])('a blocked client $name moves no sticky client', ({ name: _name, ...traffic }) => {
    for (const seed of SEEDS) {
      const { changes, restricted } = simulate({ ...site(), ...traffic }, seed)
      expect({ changes, restricted }).toEqual({ changes: [], restricted: 0 })
    }
  })

  it.each([0.2, 1, 20])(
    'without affinity, a blocked client ejects no node at %s other connections a second',
    (rate) => {
      for (const seed of SEEDS) expect(simulate({ ...site(), placement: 'spread', rate }, seed).changes).toEqual([])
    },
  )

  it('an ejection for a blocked client ends when the other clients become known', () => {
    const scheduled = [...retries(first, 500, FAULT_MS, 120_000), ...retries(first + 1, 500, FAULT_MS, 120_000)]
    const client = (nowMs: number, random: number) => (nowMs < 20_000 ? first + 1 : anyExcept([first])(nowMs, random))
    const { changes } = simulate({ ...site(), seconds: 120, scheduled, client }, 1)
    expect(changes.map(({ type }) => type).filter((type) => type !== 'trial-failed')).toEqual(['ejected', 'restored'])
  })

  describe.each(['affinity', 'spread'] as const)('placement %s', (placement) => {
    const broken = { mode, placement, seconds: 20, rate: 30, fault: blocking(() => true) }
    const ejectedMs = (traffic: Traffic, seed: number) =>
      ejections(simulate(traffic, seed)).find(({ id }) => id === victim)?.atMs ?? Infinity

    it.each<{ name: string } & Partial<Traffic>>([
      { name: 'one client', client: () => first },
      {
        name: 'one client that it never served',
        client: () => first,
        fault: (node) => (node === victim ? kind : undefined),
      },
      { name: 'one client and an earlier visitor', client: () => first, scheduled: [[0, first + 3]] },
      { name: 'two clients', client: (_, random) => first + (random < 0.5 ? 0 : 3) },
      { name: 'one of two clients', client: (_, random) => first + (random < 0.5 ? 0 : 1) },
      { name: 'three of nine clients', client: anyExcept([], 9) },
      { name: 'many clients' },
    ])('a broken node with $name is ejected within 7 s', ({ name: _name, ...traffic }) => {
      for (const seed of SEEDS) expect(ejectedMs({ ...broken, ...traffic }, seed) - FAULT_MS).toBeLessThan(7_000)
    })
  })

  it('a node that blocks one client is ejected when it breaks, and restored when it is repaired', () => {
    const fault = blocking((client, nowMs) => client === first || (nowMs >= 15_000 && nowMs < 25_000))
    const { changes } = simulate({ ...site(retries(first, 50, FAULT_MS)), rate: 20, fault }, 1)
    const [ejected, restored, ...more] = changes.filter(({ type }) => type !== 'trial-failed')
    expect([ejected, restored, more]).toMatchObject([{ type: 'ejected', id: victim }, { reason: 'recovered' }, []])
    expect(ejected!.atMs).toBeGreaterThan(15_000)
  })
})

describe.each(['dsr', 'node-ip'] as const)('%s: a node is ejected', (mode) => {
  it.each<{ name: string } & Pick<Traffic, 'client' | 'fault' | 'scheduled'>>([
    {
      name: 'that drops 90 % of the SYNs of a single client',
      client: () => 0,
      fault: (node, nowMs, random) => (node === 'h2' && nowMs >= FAULT_MS && random < 0.9 ? 'drop' : undefined),
    },
    {
      name: 'that blocks most of its clients',
      client: anyExcept([], 20),
      fault: (node, nowMs, _, client) => (node === 'h2' && nowMs >= FAULT_MS && client >= 4 ? 'drop' : undefined),
    },
    {
      name: 'that fails a proxy which made nearly all connections',
      client: () => 0,
      scheduled: visits(10),
      fault: (node, nowMs) => (node === 'h2' && nowMs >= FAULT_MS ? 'drop' : undefined),
    },
  ])('$name', ({ name: _name, ...traffic }) => {
    for (const seed of SEEDS) {
      const outcome = simulate({ mode, placement: 'spread', seconds: 20, rate: 100, ...traffic }, seed)
      expect(new Set(ejections(outcome).map(({ id }) => id))).toEqual(new Set(['h2']))
    }
  })
})
