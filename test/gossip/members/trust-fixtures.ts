/** Three members and a protocol core, for the tests of signatures, accusations and forged claims. */
import { lanConfig } from '../../../gossip/config.ts'
import { GossipCore, type CoreOutput } from '../../../gossip/members/core.ts'
import { GossipError } from '../../../gossip/errors.ts'
import type { ParsedRecord } from '../../../gossip/members/member-record.ts'
import { verifySignature, type Signer, type Verifier } from '../../../gossip/members/identity.ts'
import type { Delta, Message } from '../../../gossip/members/messages.ts'
import { recordOf, seededRandom, signerOf } from './fixtures.ts'

export const [a, b, c] = await Promise.all([signerOf(0), signerOf(1), signerOf(2)])

export function parsedRecord(
  signer: Signer,
  changes: { incarnation?: number; version?: number; name?: string } = {},
): ParsedRecord {
  const { incarnation = 1, version = 1, name = 'h' } = changes
  const record = { ...recordOf(0, { name }), id: signer.id, incarnation, protocol: { min: 1, max: 1 }, software: 't' }
  return { record, version, left: false }
}

export function codeOf(act: () => unknown): string | undefined {
  try {
    act()
    return undefined
  } catch (error) {
    return error instanceof GossipError && error.remedy.length > 0 ? error.code : String(error)
  }
}

export function coreOf(signer: Signer, index = 0, verify: Verifier = verifySignature): GossipCore {
  return new GossipCore({
    config: lanConfig(),
    signer,
    verify,
    record: recordOf(index),
    software: 't',
    incarnation: 5,
    random: seededRandom(1),
    nowMs: 0,
  })
}

export function deliver(core: GossipCore, delta: Delta): CoreOutput[] {
  return core.receive(1, b.id, { type: 'push', delta, wants: [] })
}

export function sends(outputs: CoreOutput[]): Message[] {
  return outputs.flatMap((output) => (output.type === 'send' ? [output.message] : []))
}

export function incarnationOf(core: GossipCore): number {
  return core.members(1).find((member) => member.self)!.record.incarnation
}
