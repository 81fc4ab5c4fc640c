/**
 * A VIP owner's answer to an owner probe (../paths/address-prober.ts): the sequence number of a RST, which is 0 in a
 * kernel's RST. The probe names its sender by a token in the SYN's unused acknowledgment number. Unlike a source address,
 * the token is the same on all interfaces, in both families and behind NAT, and hosts outside the cluster do not know it.
 *
 *   sender        answer
 *   the owner     `ANSWER_HERE`
 *   a peer        | 1 | frontends with a primary (15) | all frontends with a healthy backend (16) |
 *   unknown       `ANSWER_UNKNOWN`
 *
 * The prober counts its own frontends in the same way, so any two nodes agree on which one serves more.
 */
import { crc32 } from 'node:zlib'
import type { Snapshot } from '../snapshot.ts'
import { tableIndexOf } from './service-index.ts'

export const ANSWER_HERE = 1
/** Exceeds all counts, so that a node that the owner does not know leaves the VIP alone. */
export const ANSWER_UNKNOWN = 0xffff_ffff

export function probeToken(nodeId: string): number {
  return crc32(nodeId)
}

/** Returns the answer for a peer. */
export function ownerAnswer(services: Readonly<Snapshot['services']>, tables: Snapshot['tables'], vip: number): number {
  let answer = 2 ** 31
  for (const service of services) {
    const table = tables[tableIndexOf(service, vip)]!
    if ((service.address ?? vip) === vip && !table.isDown) answer += table.failsClosed ? 2 ** 16 + 1 : 1
  }
  return answer
}

/** Compares an answer with the one that this node would give to a peer. */
export function compareAnswers(answer: number, own: number): 'here' | 'serves' | 'serves-less' {
  if (answer === ANSWER_HERE) return 'here'
  return answer < own ? 'serves-less' : 'serves'
}
