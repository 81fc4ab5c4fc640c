/** Who answers ARP for a VIP while its owner's daemon is stalled or away, with the eBPF datapath. */
import { expect, it } from 'vitest'
import { firstInCi } from '../long.ts'
import { type Cluster, inCluster } from './cluster.ts'
import { owners, VIP } from './vip-observer.ts'

const answersFor = (c: Cluster, ms: number) => c.watch(ms, () => owners(c))
const PEER = expect.stringMatching(/^h[2-9]$/u)
const CASES = [3, 2, 5].flatMap((nodes) => (['stall', 'crash'] as const).map((fault) => ({ fault, nodes })))

firstInCi(2).each(CASES)(
  'after a $fault among $nodes nodes, the owner answers until a peer does, within 4 s',
  ({ fault, nodes }) =>
    inCluster({ datapath: 'bpf', nodes }, async (c) => {
      c[fault]('h1')
      expect(await answersFor(c, 2_500)).toEqual(['h1'])
      const seen = await answersFor(c, 1_500)
      expect(seen).toEqual(['h1', PEER])
      expect(await answersFor(c, 5_000)).toEqual([seen[1]])
      const peers = c.names.slice(1)
      expect([(await c.events('claimed', peers)).length, await c.events('claim-refused', peers)]).toEqual([1, []])
    }),
)

firstInCi().each([2_300, 800, 1_300])('the owner answers through repeated stalls of %i ms', (ms) =>
  inCluster({ datapath: 'bpf' }, async (c) => {
    for (let i = 0; i < 3; i++) {
      const resume = c.stall('h1')
      expect(await answersFor(c, ms)).toEqual(['h1'])
      resume()
      expect(await answersFor(c, 1_000)).toEqual(['h1'])
    }
  }),
)

it('the owner answers for five minutes if no daemon is left, also while its next daemon starts', () =>
  inCluster({ datapath: 'bpf', nodes: 2 }, async (c) => {
    c.crash('h2')
    const start = c.crash('h1')
    expect(await answersFor(c, 20_000)).toEqual(['h1'])
    start()
    expect(await answersFor(c, 15_000)).toEqual(['h1'])
    expect((await c.status('h1')).announces).toEqual([VIP])
    c.crash('h1')
    expect(await answersFor(c, 300_000)).toEqual(['h1'])
    expect(await answersFor(c, 2_000)).toEqual(['h1', ''])
  }))

it('a daemon that crashes during every start does not delay the failover', () =>
  inCluster({ datapath: 'bpf' }, async (c) => {
    const seen = new Set<string>()
    for (let i = 0; i < 8; i++) {
      c.crash('h1')()
      for (const names of await answersFor(c, 450)) seen.add(names)
    }
    expect([...seen]).toEqual(['h1', PEER])
  }))

firstInCi(2).each([
  ['stall', 3_500],
  ['none', 1_700],
  ['crash', 3_500],
  ['stall', 20_000],
  ['crash', 20_000],
  ['none', 3_500],
] as const)('a host with the daemon fault %s stays silent when its link returns after %i ms', (fault, ms) =>
  inCluster({ datapath: 'bpf' }, async (c) => {
    if (fault !== 'none') c[fault]('h1')
    const heal = c.isolate('h1')
    await c.pass(ms)
    heal()
    const seen = await answersFor(c, 6_000)
    expect(seen.filter((names) => names !== '')).toEqual(fault === 'none' ? [PEER, 'h1'] : [PEER])
  }),
)

it('a host that resumes after a suspend and a failover waits for the failback', { tags: 'long' }, () =>
  inCluster({ datapath: 'bpf' }, async (c) => {
    const undos = [c.stall('h1'), c.isolate('h1')]
    await c.pass(10_000)
    for (const undo of undos) undo()
    expect((await answersFor(c, 10_000)).filter((names) => names !== '')).toEqual([PEER, 'h1'])
  }),
)

it('a removed VIP is no longer answered', () =>
  inCluster({ datapath: 'bpf' }, async (c) => {
    await c.reload('h1', { published: [] })
    expect(await answersFor(c, 2_000)).toContain('')
  }))
