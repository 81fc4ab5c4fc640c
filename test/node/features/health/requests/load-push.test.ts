import { expect, it } from 'vitest'
import { LOAD_PUSH, METER } from '../../../../../datapath/requests/layout.generated.ts'
import { PushTable } from '../../../../../datapath/requests/push-table.ts'
import { RequestMeter } from '../../../../../datapath/requests/request-meter.ts'
import type { Member } from '../../../../../gossip/types.ts'
import { LoadPush } from '../../../../../node/features/health/requests/load-push.ts'
import { OwnService } from '../../../../../node/features/health/requests/own-service.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

const PUSHES = { pushNonce: '0123456789abcdef' }
const SELF = memberOf('h1', PUSHES, { self: true })
const PEER = memberOf('h2', PUSHES)
const older = (count: number) => Array.from({ length: count }, (_, i) => memberOf(`old${i}3`))

function nodeWith(keys: () => Uint8Array[]) {
  const words = new Int32Array(METER.bytes / 4)
  const meter = new RequestMeter(words, 1)
  const sent: number[] = []
  const table = new PushTable(words, PUSHES.pushNonce, (set) => void sent.push(set))
  return { words, sent, fresh: meter.sets[1]!.fresh, push: new LoadPush({ table, keys }, meter) }
}

it.for<[string, Member[], string[], string?]>([
  ['peers that advertise it, among 16 nodes', [SELF, PEER, ...older(14)], ['id-h2']],
  ['no peer among 17 nodes', [SELF, PEER, ...older(15)], []],
  ['no dead peer', [SELF, memberOf('h2', PUSHES, { status: 'dead' })], []],
  ['no peer if this node has it off', [memberOf('h1', {}, { self: true }), PEER], []],
  ['no peer with a policy that has no scores', [SELF, PEER], [], 'hash'],
])('exchanges pushes with %s', ([, members, expected, policy = 'above-average']) => {
  const { push, fresh, sent } = nodeWith(() => [])
  const state = clusterStateOf({ members, services: [{ name: 'web', protocol: 'tcp', port: 80 }] })
  push.follow(state, [undefined, new OwnService('web')], policy)
  push.update(new Map(), 0)
  expect(state.known.filter(({ index }) => fresh.isPushing(index)).map(({ id }) => id)).toEqual(expected)
  expect([fresh.isOn, sent]).toEqual(expected.length > 0 ? [true, [0]] : [false, []])
})

it('follows a key rotation', () => {
  let keys: Uint8Array[] = []
  const { push, words } = nodeWith(() => keys)
  for (const step of [[1], [1, 2], [2, 1], [2]]) {
    keys = step.map((first) => new Uint8Array(16).fill(first, 0, 1))
    push.update(new Map(), 0)
    const length = words[(METER.push + LOAD_PUSH.keyCount) / 4]!
    expect(Array.from({ length }, (_, i) => words[(METER.push + LOAD_PUSH.keys) / 4 + 4 * i])).toEqual(step)
  }
})
