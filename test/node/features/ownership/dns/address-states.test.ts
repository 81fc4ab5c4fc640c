/** Whose word verifies a node IP for DNS failover, among malicious peers. */
import { expect, it } from 'vitest'
import type { Member, MemberRecord } from '../../../../../gossip/types.ts'
import { AddressStates } from '../../../../../node/features/ownership/dns/address-states.ts'
import { clusterStateOf } from '../../../cluster-states.ts'
import { memberOf } from '../../../members.ts'

const addressOf = (name: string) => `203.0.113.${name[1]}`

/** @param verifies the nodes that this one has verified */
function node(name: string, verifies: string[]): Member {
  const address = addressOf(name)
  const record: Partial<MemberRecord> = {
    gossipAddress: address,
    own: [{ address, inner: address }],
    witnessed: verifies.map((one) => ({ id: `id-${one}`, address: addressOf(one), ok: true })),
  }
  return memberOf(name, record, { self: name === 'h1' })
}

it.each<[string, Member[][], string, string]>([
  ['a peer has verified it', [[node('h1', ['h2']), node('h2', [])]], 'h2', 'serving'],
  ['its node vouches for itself', [[node('h1', []), node('h2', ['h2'])]], 'h2', 'unverified'],
  ["it is this node's own", [[node('h1', []), node('h2', [])]], 'h1', 'unverified'],
])('the state of a node IP if %s', (_, views, name, state) => {
  const states = new AddressStates()
  for (const members of views) {
    const addresses = members.map((member) => {
      const { gossipAddress: address } = member.record
      return { address, own: address, preferredOwners: [member], vipOwners: [member], gone: undefined, sinceMs: 0 }
    })
    states.update({ ...clusterStateOf({ members }), addresses, hasHealthyService: () => true })
  }
  expect(states.addresses.get(addressOf(name))?.state).toBe(state)
})
