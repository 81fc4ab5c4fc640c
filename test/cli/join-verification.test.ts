/** When `dpr join` says that a node serves. */
import { expect, test } from 'vitest'
import { verification } from '../../cli/join/verification.ts'
import type { VerdictJson } from '../../node/base/schema/evidence-api.ts'
import { status } from '../node/interfaces/api/control-fixtures.ts'

type State = VerdictJson['state']
const addresses = [1, 2].map((n) => ({ ...status().addresses[0]!, address: `10.0.0.${n}`, announcer: `h${n}` }))
const NODE = { name: 'h2', addresses, serviceSettings: [] }
const HEALTHY = '; it has healthy servers for web'

test.each<[service: State, peers: State, own: State, clause: string, detail: string, isPending: boolean]>([
  ['answering', 'unverified', 'answering', ', and serves web', 'verified: 10.0.0.2 on h2 answers', false],
  ['answering', 'answering', 'unverified', HEALTHY, 'could not verify that clients reach web at 10.0.0.2: why', true],
  ['unverified', 'answering', 'answering', HEALTHY, 'could not verify that clients reach web: why', true],
  ['answering', 'failing', 'answering', HEALTHY, 'clients do not reach web at 10.0.0.1: why', false],
])("service %s, peer's address %s, own address %s", (state, peers, own, clause, detail, isPending) => {
  const evidence = {
    addresses: [peers, own].map((one, at) => ({ address: addresses[at]!.address, state: one, why: 'why' })),
    services: [{ service: 'web', state, why: 'why' }],
  }
  expect(verification(NODE, ['web'], evidence)).toEqual({
    clause,
    details: [expect.stringContaining(detail)],
    isPending,
  })
})

test('a daemon that cannot probe verifies nothing', () => {
  expect(verification(NODE, ['web'], 'no response')).toMatchObject({ clause: HEALTHY, isPending: false })
})
