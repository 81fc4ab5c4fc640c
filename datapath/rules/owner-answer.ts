/**
 * A VIP owner's answer to an owner probe (../paths/address-prober.ts): the sequence number of a RST, which is 0 in a
 * kernel's RST. The prober computes its own answer in the same way, so any two nodes agree on which one serves more.
 *
 *   | 1 | frontends with a primary (5) | all frontends with a healthy backend (10) | end of the node IP (16) |
 */
import type { Snapshot } from '../snapshot.ts'
import { tableIndexOf } from './service-index.ts'

const PRIMARIES_MAX = 31
const FRONTENDS_MAX = 1_023

export function ownerAnswer(
  services: Readonly<Snapshot['services']>,
  tables: Snapshot['tables'],
  nodeIp: number,
  vip: number,
): number {
  let primaries = 0
  let frontends = 0
  for (const service of services) {
    const table = tables[tableIndexOf(service, vip)]!
    if ((service.address ?? vip) !== vip || table.isDown) continue
    frontends++
    if (table.failsClosed) primaries++
  }
  const served = (Math.min(primaries, PRIMARIES_MAX) << 10) | Math.min(frontends, FRONTENDS_MAX)
  return ((1 << 31) | (served << 16) | (nodeIp & 0xffff)) >>> 0
}

/** Compares an answer with the one that this node would give. */
export function compareAnswers(answer: number, own: number): 'here' | 'serves' | 'serves-less' {
  if ((answer & 0xffff) === (own & 0xffff)) return 'here'
  return answer >>> 16 < own >>> 16 ? 'serves-less' : 'serves'
}
