/** Checks the documented number of VIPs against the size of a real member record. */
import { expect, test } from 'vitest'
import { parseRecord, signRecord } from '../../gossip/members/member-record.ts'
import { UNSERVED_MAX } from '../../gossip/members/unserved-fields.ts'
import { packOffers } from '../../gossip/offers.ts'
import { NODE_VIPS_MAX } from '../../node/base/config/keys.ts'
import { SERVICES_MAX } from '../../node/base/config/service-keys.ts'
import { CLUSTER_VIPS_MAX } from '../../node/state/claims.ts'
import { recordOf, signerOf } from '../gossip/members/fixtures.ts'
import { FULL_RECORD } from './limits.ts'

const signer = await signerOf(0)

/** The record of a node with the longest IPv4 addresses, and with as many partly available services as it can list. */
function verdictOn(vips: number, owned: number, services: number): string {
  const accepts = Array.from({ length: vips }, (_, i) => `192.168.${100 + (i >> 7)}.${100 + (i & 127)}`)
  const homes = accepts.slice(0, owned)
  const ids = Array.from({ length: services }, (_, id) => id)
  const ports = ids.slice(0, 64).map((id) => ({ protocol: 'tcp', port: 10_000 + id, health: 'healthy' }) as const)
  const own = recordOf(0, {
    accepts,
    homes,
    announces: homes.map((address) => ({ address, epoch: 1 })),
    services: ports,
    offers: packOffers(ids.map((id) => ({ id, digest: id, runs: true, health: 'healthy', ipv6: 'healthy' }))),
    unserved: ports.slice(0, UNSERVED_MAX).map((port) => ({ ...port, health: 'refused', addresses: accepts })),
  })
  const record = { ...own, id: signer.id, incarnation: 1, protocol: { min: 1, max: 1 }, software: '0.3.0' }
  const verdict = parseRecord(signRecord({ record, version: 1, left: false }, signer).bytes)
  return verdict.ok ? 'fits' : verdict.reason
}

test.each([
  [CLUSTER_VIPS_MAX, NODE_VIPS_MAX, FULL_RECORD.services, 'fits'],
  [CLUSTER_VIPS_MAX, FULL_RECORD.owned, SERVICES_MAX, 'fits'],
  [FULL_RECORD.vips, NODE_VIPS_MAX, SERVICES_MAX, 'fits'],
  [FULL_RECORD.vips + 100, NODE_VIPS_MAX, SERVICES_MAX, 'facts: size'],
])('%d VIPs, %d of them on this node, and %d services: %s', (vips, owned, services, verdict) => {
  expect(verdictOn(vips, owned, services)).toBe(verdict)
})
