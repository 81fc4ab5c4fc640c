/** Which nodes encrypt, which peers get new flows, and when a cluster without the `encryption` key switches. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { readDatapathState, sharedCounters, sharedCountersBuffer } from '../../../datapath/counters.ts'
import type { EncryptionStage, Member, MemberRecord } from '../../../gossip/types.ts'
import { parseConfig } from '../../../node/base/config/config.ts'
import { encryptionOf, type EncryptionScope } from '../../../node/base/config/encryption.ts'
import { pathConditions, pathsJson, unencryptedWarnings } from '../../../node/interfaces/status/path-report.ts'
import { buildCluster } from '../../../node/routing/snapshot-builder.ts'
import { isBeforeSwitch, nextStage, switchObstacles, type StageInputs } from '../../../node/state/encryption-stage.ts'
import { clusterStateOf, found, memoryOf, type Chosen } from '../cluster-states.ts'
import { memberOf } from '../members.ts'

const VIP = '10.1.0.101'
const KEY = { scope: 'all', publicKey: 'k', port: 51_820 } as const
const OWN = [{ address: '10.1.0.2', inner: '250.1.0.2' }]

const RECORDS = {
  older: { own: OWN },
  'older with all': { own: OWN, encryption: KEY },
  off: { encryptionStage: 'off' },
  new: { encryptionStage: 'new', encryption: KEY },
  'on without a key': { encryptionStage: 'on' },
  on: { encryptionStage: 'on', encryption: KEY },
  'pending without a key': { encryptionStage: 'pending' },
  pending: { encryptionStage: 'pending', wireguardOffer: KEY },
  ready: { encryptionStage: 'ready', wireguardOffer: KEY },
} satisfies Record<string, Partial<MemberRecord>>
type Kind = keyof typeof RECORDS

it.each([
  ['publishedRanges: [10.1.0.96/28]', 'none'],
  ['publishedRanges: []\npublishNodeAddress: true', 'all'],
  ['floatingIps: { provider: hetzner, addresses: [203.0.113.10] }', 'all'],
  ['publishedRanges: []\npublishNodeAddress: true\nencryption: none', 'none'],
])('the encryption of %j is %s', (keys, scope) => {
  const text = `name: h1\nnodeAddress: 10.1.0.1\nservices: [{ protocol: tcp, port: 80 }]\n${keys}`
  expect(encryptionOf(parseConfig(text, 'config.yaml'))).toBe(scope)
})

describe('the path to a peer', () => {
  const common = { accepts: [VIP], protocol: { min: 1, max: 2 } }
  function stateOf(
    encryption: EncryptionScope,
    own: Kind,
    peer: Member,
    changes: Partial<Chosen> = {},
    memory = memoryOf(),
  ) {
    const self = memberOf('h1', { ...common, ...RECORDS[own], homes: [VIP] }, { self: true })
    const engine = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: found('up', 'up') }
    return clusterStateOf({ members: [self, peer], engine, encryption, ...changes }, memory)
  }
  const peerOf = (kind: Kind, rest: Partial<Member> = {}) => memberOf('h2', { ...common, ...RECORDS[kind] }, rest)

  it.each<[EncryptionScope, own: Kind, peer: Kind, hadHandshake: boolean, 'encrypted' | 'cleartext' | 'barred']>([
    ['all', 'on', 'on', false, 'encrypted'],
    ['all', 'new', 'older with all', false, 'encrypted'],
    ['all', 'on', 'older', false, 'barred'],
    ['all', 'new', 'older', false, 'barred'],
    ['all', 'on', 'off', false, 'barred'],
    ['all', 'on', 'on without a key', false, 'barred'],
    ['all', 'on', 'pending', false, 'barred'],
    ['all', 'on', 'pending', true, 'encrypted'],
    ['all', 'pending', 'on', false, 'barred'],
    ['all', 'ready', 'on', true, 'encrypted'],
    ['all', 'ready', 'ready', true, 'cleartext'],
    ['all', 'pending', 'older', false, 'cleartext'],
    ['all', 'pending', 'off', false, 'cleartext'],
    ['none', 'off', 'on', false, 'barred'],
    ['none', 'off', 'on without a key', false, 'barred'],
    ['none', 'off', 'older with all', false, 'barred'],
    ['none', 'off', 'pending', false, 'cleartext'],
  ])('encryption %s, this node %s, peer %s, handshake %s: %s', (encryption, own, peer, hadHandshake, expected) => {
    const state = stateOf(encryption, own, peerOf(peer), { wireguardPeers: new Set(hadHandshake ? ['id-h2'] : []) })
    const { eligible, encrypted, probe, existing } = buildCluster(state, () => ({ do: 'local' })).members[1]!
    const isUsed = expected !== 'barred'
    expect({ eligible, encrypted, isProbed: probe !== undefined, existing }).toEqual({
      eligible: isUsed,
      encrypted: expected === 'encrypted' || undefined,
      isProbed: isUsed,
      existing: 'forward',
    })
    expect(unencryptedWarnings(state)).toHaveLength(isUsed ? 0 : 1)
    expect(pathConditions(pathsJson(state))).toEqual([])
  })

  it.each<[string, Partial<Member>]>([
    ['is alive', {}],
    ['has lost its daemon', { status: 'dead', deadReason: 'daemon-only' }],
  ])('a peer that does not encrypt and %s is no last resort', (_, rest) => {
    const memory = memoryOf({ leases: { isReturning: () => true } })
    const policyWith = (encryption: EncryptionScope, own: Kind) =>
      stateOf(encryption, own, peerOf('off', rest), {}, memory).known[1]!.policy
    expect(policyWith('none', 'off').forwarding).toBeDefined()
    expect(policyWith('all', 'on').reachable).toBe(false)
    expect(policyWith('all', 'on').forwarding).toBeUndefined()
  })

  it('with cross-segment, uses the L2 segment but not the tunnel, whose existing flows continue', () => {
    const memory = memoryOf()
    const memberWith = (encryption: EncryptionScope, own: Kind, mac: 'up' | 'down') => {
      const engine = { ...readDatapathState(sharedCounters(sharedCountersBuffer())), paths: found(mac, 'up') }
      return buildCluster(stateOf(encryption, own, peerOf('off'), { engine }, memory), () => ({ do: 'local' }))
        .members[1]
    }
    expect(memberWith('none', 'off', 'down')).toMatchObject({ mode: 'ipip', eligible: true })
    expect(memberWith('cross-segment', 'on', 'down')).toMatchObject({ mode: 'ipip', eligible: false })
    expect(memberWith('cross-segment', 'on', 'up')).toMatchObject({
      mode: 'mac',
      eligible: true,
      probe: { mac: true, ipip: false, refusesTunnel: true },
    })
  })
})

describe('the stage', () => {
  type Peer = Kind | [Kind, Partial<Member>, Partial<MemberRecord>?]
  function inputsOf(peers: readonly Peer[], changes: Partial<StageInputs> = {}): StageInputs {
    const others = peers.map((peer, i) => {
      const [kind, rest, record] = typeof peer === 'string' ? [peer] : peer
      return memberOf(`h${i + 2}`, { ...RECORDS[kind], ...record }, { statusSinceMs: 0, ...rest })
    })
    const handshakes = new Set(others.map(({ record }) => record.id))
    return {
      members: [memberOf('h1', {}, { self: true }), ...others],
      handshakes,
      isAwaiting: true,
      nowMs: 0,
      ...changes,
    }
  }

  it.each<[string, Peer[], EncryptionStage]>([
    ['is alone', [], 'new'],
    ['meets other new nodes', ['new'], 'on'],
    ['meets a node with none', ['off'], 'on'],
    ['joins a cluster before its switch', ['new', 'pending', 'off'], 'pending'],
    ['joins an older cluster', ['older'], 'pending'],
    ['is joined by an older node', [['older', {}, { incarnation: 2 }]], 'on'],
    ['joins an encrypted cluster with one false claim', ['pending', 'on'], 'on'],
    ['meets only the false claim alive', ['pending', ['on', { status: 'dead' }]], 'on'],
  ])('of a new node that %s', (_, peers, stage) => {
    expect(nextStage('new', inputsOf(peers))).toBe(stage)
  })

  it('of a new node that stays alone is final', () => {
    expect(nextStage('new', inputsOf([], { isAwaiting: false }))).toBe('on')
  })

  const NONE = { handshakes: new Set<string>() }
  it.each<[Peer[], Partial<StageInputs>, EncryptionStage, obstacle?: string]>([
    [[], { isAwaiting: false }, 'pending'],
    [['ready', 'on'], {}, 'on'],
    [['ready', 'pending'], {}, 'ready', 'WireGuard does not reach all nodes from h3'],
    [['pending'], NONE, 'pending', 'no WireGuard handshake with h2: open UDP port 51820 between the nodes'],
    [['pending'], { handshakes: undefined }, 'pending', 'WireGuard does not run on this node: run dpr doctor'],
    [['pending without a key'], NONE, 'pending', 'WireGuard does not run on h2: run dpr doctor there'],
    [['older'], NONE, 'pending', 'upgrade h2'],
    [['off'], NONE, 'pending', 'enable encryption on h2, or set encryption: none on this node'],
    [['ready', ['ready', { status: 'dead' }]], {}, 'pending', 'start h3, or run dpr peers forget'],
    [['ready', ['older', { status: 'left' }]], {}, 'pending', 'start h3, or run dpr peers forget'],
    [['ready', ['older', { status: 'left' }]], { nowMs: 600_000 }, 'on'],
  ])('of an upgraded node with the peers %j and %o is %s', (peers, changes, stage, obstacle) => {
    const inputs = inputsOf(peers, changes)
    expect(nextStage('pending', inputs)).toBe(stage)
    expect(switchObstacles(inputs, 51_820)).toEqual(obstacle === undefined ? [] : [obstacle])
  })

  it('in any order of steps, a cluster switches as a whole, and only if every pair has a handshake', async () => {
    const node = fc.integer({ min: 0, max: 3 })
    const property = fc.property(fc.array(node), fc.option(fc.tuple(node, node)), (order, broken) => {
      const stages: EncryptionStage[] = ['pending', 'pending', 'pending', 'pending']
      const isBroken = broken !== null && broken[0] !== broken[1]
      for (const own of [...order, 0, 1, 2, 3, 0, 1, 2, 3]) {
        const members = stages.map((stage, i) => memberOf(`h${i + 1}`, RECORDS[stage], { self: i === own }))
        const reached = members.filter((_, i) => own !== broken?.[0] || i !== broken[1])
        const handshakes = new Set(reached.map(({ record }) => record.id))
        stages[own] = nextStage(stages[own]!, { members, handshakes, isAwaiting: false, nowMs: 0 })
      }
      expect(stages.map(isBeforeSwitch)).toEqual(stages.map(() => isBroken))
    })
    await fc.assert(property, { seed: 1 })
  })
})
