/**
 * A malicious node that claims VIPs without answering ARP for them cannot keep them out of service. `MALICIOUS_COUNT`
 * sets the number of random runs, and `MALICIOUS_SEED` the first seed.
 */
import { describe, expect, it } from 'vitest'
import { VERSION_MAX } from '../../gossip/checks.ts'
import type { OwnRecord } from '../../gossip/types.ts'
import type { Random } from '../../lab/simulate/random.ts'
import { addressesOf } from '../../lab/world/spec.ts'
import { longIf } from '../long.ts'
import type { Cluster } from './cluster.ts'
import { type ScriptedPeer, withScriptedPeer } from './scripted-peer.ts'
import { allOwners, failover, longestOutageMs, owners, routes, succession, VIP } from './vip-observer.ts'

const SEED = Number(process.env['MALICIOUS_SEED'] ?? 1)
const COUNT = Number(process.env['MALICIOUS_COUNT'] ?? (process.env['MALICIOUS_SEED'] === undefined ? 4 : 1))
const OUTAGE_MS_MAX = 3_000
/** Leaves time for one more candidate's turn, or for a stall of the malicious node. */
const LONG_OUTAGE_MS_MAX = 4_000
/** The longest restart lease that a record can hold. */
const RESTART_LEASE_MS = 600_000
const MANY_VIPS = { publishedRanges: ['10.1.0.96/27', '10.1.0.128/26'] }

const claiming = (epoch: number, addresses = [VIP]) => ({ announces: addresses.map((address) => ({ address, epoch })) })

describe.each([7, VERSION_MAX])('a false claim with epoch %i', (epoch) => {
  it.each(['refused', 'confirmed'] as const)(
    'whose release is %s: the preferred owner regains and keeps the VIP',
    { tags: 'long' },
    (release) =>
      withScriptedPeer({}, async (c, peer) => {
        peer.release = release
        peer.advertise(claiming(epoch))
        expect(await longestOutageMs(c, 120_000)).toBeLessThan(OUTAGE_MS_MAX)
        expect((await c.events('claimed', ['h1'])).length, 'h1 had lost the VIP').toBeGreaterThan(1)
        expect(routes(c)).toEqual(['h1'])
        expect(await c.events('claim-doubted', ['h1'])).toEqual(['h3 claims the VIP but does not answer ARP for it'])
        expect(await c.warnings(['h1'])).toContain(
          `h3 claims ${VIP} but does not answer ARP for it: this node ignores the claim`,
        )
      }),
  )

  it('to the VIP of a dead node prevents neither failover nor failback', longIf(epoch === VERSION_MAX), () =>
    withScriptedPeer({ nodes: 4 }, async (c, peer) => {
      const start = c.crash('h1')
      peer.advertise(claiming(epoch))
      expect(await longestOutageMs(c, 20_000)).toBeLessThan(LONG_OUTAGE_MS_MAX)
      start()
      expect(await longestOutageMs(c, 20_000)).toBeLessThan(OUTAGE_MS_MAX)
      expect(await owners(c)).toBe('h1')
    }),
  )
})

it('a false claim does not take the VIP a second time by raising its epoch', () =>
  withScriptedPeer({}, async (c, peer) => {
    const outagesMs: number[] = []
    for (let epoch = 5; epoch < 200; epoch += 10) {
      peer.advertise(claiming(epoch))
      outagesMs.push(await longestOutageMs(c, 1_000))
    }
    expect(outagesMs[0]).toBeGreaterThan(0)
    expect(Math.max(...outagesMs.slice(4))).toBe(0)
  }))

it('false claims to 80 VIPs end as soon as one does', () => {
  const published = Array.from({ length: 80 }, (_, i) => `10.1.0.${101 + i}`)
  return withScriptedPeer({ config: MANY_VIPS, overrides: { h1: { published } } }, async (c, peer) => {
    peer.advertise(claiming(9, published))
    await c.pass(500)
    expect(new Set(await allOwners(c, published))).toEqual(new Set(['']))
    await c.pass(OUTAGE_MS_MAX - 500)
    expect(new Set(await allOwners(c, published))).toEqual(new Set(['h1']))
  })
})

it('epochs restart when no node claims the maximum any more', () =>
  withScriptedPeer({}, async (c, peer) => {
    const epoch = async () => (await c.status('h1')).addresses[0]!.epoch
    peer.advertise(claiming(VERSION_MAX))
    await c.pass(5_000)
    expect([await succession(c, 5_000), await epoch()]).toEqual([['h1'], VERSION_MAX])
    peer.advertise({})
    expect([await c.watch(3_000, () => owners(c)), await epoch()]).toEqual([['h1'], 1])
  }))

it('a node that poses as the preferred owner and advertises a restart does not delay a failover', () =>
  withScriptedPeer({}, async (c, peer) => {
    peer.advertise({ homes: [VIP], accepts: [], restartLeaseMs: RESTART_LEASE_MS })
    await c.pass(500)
    c.powerOff('h1')
    expect(await failover(c, OUTAGE_MS_MAX)).toBe('h2')
  }))

/** Advertises random claims and other false fields for a random time. Some claims outbid every new owner. */
async function lie(c: Cluster, peer: ScriptedPeer, random: Random): Promise<void> {
  const pick = <T>(some: readonly T[]): T => some[Math.floor(random() * some.length)]!
  const vips = addressesOf(c.site.world.spec)
  const [share, step, outbids] = [pick([0, 0.1, 0.5, 1]), pick([1, 5, VERSION_MAX]), random() < 0.5]
  const addresses = vips.filter(() => random() < share)
  const fields: Partial<OwnRecord> = {
    ...(random() < 0.3 && { homes: addresses }),
    ...(random() < 0.2 && { draining: true }),
    ...(random() < 0.2 && { restartLeaseMs: RESTART_LEASE_MS }),
    ...(random() < 0.2 && { gossipAddress: pick(vips) }),
    ...(random() < 0.2 && { attachments: pick([[], pick(peer.peers).record.attachments]) }),
  }
  peer.release = pick(['confirmed', 'refused', 'ignored'] as const)
  c.site.world.timeline.add('lie', JSON.stringify({ addresses, step, outbids, release: peer.release, ...fields }))
  const epochs = new Map(addresses.map((address) => [address, 1]))
  const claim = (): void => {
    for (const { address, epoch } of peer.peers.flatMap(({ record }) => record.announces))
      if (epoch >= (epochs.get(address) ?? Infinity)) epochs.set(address, Math.min(VERSION_MAX, epoch + step))
    peer.advertise({ ...fields, announces: [...epochs].map(([address, epoch]) => ({ address, epoch })) })
  }
  claim()
  if (random() < 0.1) {
    await c.pass(1)
    peer.process.stall()
    await c.pass(random() * 1_500)
    peer.process.resume()
  }
  await c.watch(pick([100, 1_000, 4_000, 15_000]), () => outbids && claim())
}

it.each([
  { nodes: 5, count: COUNT, ms: 30_000, crashes: false },
  { nodes: 5, count: COUNT, ms: 30_000, crashes: true },
  { nodes: 20, count: Math.ceil(COUNT / 10), ms: 8_000, crashes: false },
])(
  'random lies by one of $nodes nodes leave all VIPs reachable; a daemon crashes: $crashes',
  { tags: 'long', timeout: 900_000 + COUNT * 60_000 },
  async ({ nodes, count, ms, crashes }) => {
    const outagesMs: number[] = []
    for (let seed = SEED; seed < SEED + count; seed++) {
      await withScriptedPeer({ nodes, vips: nodes - 1, config: MANY_VIPS }, async (c, peer) => {
        const random = c.site.world.random(`lies ${seed}`)
        const outage = longestOutageMs(c, ms, addressesOf(c.site.world.spec))
        if (crashes) void c.pass(0.3 * ms).then(() => c.pass(0.4 * ms).then(c.crash(c.names[seed % (nodes - 1)]!)))
        for (const endMs = c.nowMs + ms; c.nowMs < endMs;) await Promise.race([lie(c, peer, random), outage])
        outagesMs.push(await outage)
        expect(await outage, `MALICIOUS_SEED=${seed}`).toBeLessThan(LONG_OUTAGE_MS_MAX)
      })
    }
    if (count > 1) expect(Math.max(...outagesMs), 'the lies had an effect').toBeGreaterThan(500)
  },
)
