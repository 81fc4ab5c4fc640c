/** Which nodes verify an address, and how their results count. test/world/dns.test.ts has the effects. */
import { expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import { Witness } from '../../../../../node/features/ownership/dns/witness.ts'
import { memberOf } from '../../../members.ts'

const IPV6 = '2001:db8::10'

function clusterOf(size: number, changes: (i: number) => Partial<MemberRecord> = () => ({})): Member[] {
  return Array.from({ length: size }, (_, i) => {
    const address = `10.1.0.${10 + i}`
    const record = { gossipAddress: address, own: [{ address, inner: address }], witnessed: [] }
    return memberOf(`h${10 + i}`, { ...record, ...changes(i) })
  })
}

/** Returns the positions of the members that connect to the endpoint. */
async function witnessesOf(endpoint: string, members: readonly Member[]): Promise<number[]> {
  const found = new Set<number>()
  for (const at of members.keys()) {
    let nowMs = 0
    const identify = async (dialed: string) => void (dialed === endpoint && found.add(at))
    const witness = new Witness(identify, () => nowMs)
    witness.assign(members.map((member, i) => ({ ...member, self: i === at })))
    for (; nowMs < 10; nowMs++) await Promise.resolve(witness.tick())
  }
  return [...found]
}

it('eight nodes try an address until one has reached it, and two from then on', async () => {
  expect(await witnessesOf('10.1.0.10:7600', clusterOf(12))).toEqual([1, 2, 3, 4, 5, 6, 7, 8])
  const witnessed = [{ id: 'id-h10', address: '10.1.0.10', ok: true }]
  const members = clusterOf(12, (i) => (i === 1 ? { witnessed } : {}))
  expect(await witnessesOf('10.1.0.10:7600', members)).toEqual([1, 2])
})

it('only nodes with IPv6 verify an IPv6 address, however far away they are', async () => {
  const own = [{ address: IPV6, inner: IPV6 }]
  const members = clusterOf(12, (i) => (i === 0 ? { own } : i === 11 ? { gossipIpv6: '2001:db8::21' } : {}))
  expect(await witnessesOf(`[${IPV6}]:7600`, members)).toEqual([11])
})

it('no node connects to a link-local address that a member advertises', async () => {
  const own = [{ address: '169.254.1.1', inner: '' }]
  const members = clusterOf(3, (i) => (i === 0 ? { own } : {}))
  expect(await witnessesOf('169.254.1.1:7600', members)).toEqual([])
})

it.each([
  ['the node', ['id-h11'], true],
  ['another node', ['id-h12'], false],
  ['nothing, ever', [undefined, undefined, undefined, undefined], undefined],
  ['the node, then twice nothing', ['id-h11', undefined, undefined], true],
  ['the node, then three times nothing', ['id-h11', undefined, undefined, undefined], false],
])('reports an address at which it finds %s', async (_name, findings, ok) => {
  let nowMs = 0
  const left = [...findings]
  const witness = new Witness(
    async () => left.shift(),
    () => nowMs,
  )
  witness.assign(clusterOf(2).map((member, i) => ({ ...member, self: i === 0 })))
  for (; left.length > 0; nowMs += 1_000) await Promise.resolve(witness.tick())
  expect(witness.results[0]?.ok).toBe(ok)
})
