/** Deterministic identities, records and random numbers for the membership tests. */
import { packOffers } from '../../../gossip/offers.ts'
import { hash } from 'node:crypto'
import { generateKeyPairFromSeed, privateKeyToProtobuf } from '@libp2p/crypto/keys'
import { lanConfig } from '../../../gossip/config.ts'
import type { GossipCoreOptions } from '../../../gossip/members/core.ts'
import { createSigner, verifySignature, type Signer, type Verifier } from '../../../gossip/members/identity.ts'
import type { OwnRecord } from '../../../gossip/types.ts'
import { pick } from '../../../lab/harness/mutations.ts'
import { mulberry32 as seededRandom } from '../../../lab/load/load.ts'
import { nodeAddressOf } from '../../../lab/simulate/identities.ts'
import type { Random } from '../../../lab/simulate/random.ts'

export { seededRandom }

/** Identity of host `index`, as the file on its disk. */
export async function identityOf(index: number): Promise<Uint8Array> {
  const seed = new Uint8Array(32).fill(7)
  new DataView(seed.buffer).setUint32(0, index)
  return privateKeyToProtobuf(await generateKeyPairFromSeed('Ed25519', seed))
}

export async function signerOf(index: number): Promise<Signer> {
  return createSigner(await identityOf(index))
}

export function recordOf(index: number, changes: Partial<OwnRecord> = {}): OwnRecord {
  const address = nodeAddressOf(index)
  return {
    name: `h${String(index).padStart(3, '0')}`,
    bootId: `boot-${index}`,
    gossipAddress: address,
    gossipPort: 7600,
    attachments: [{ segment: '10.1.0.0/16', address, mac: '02:00:00:00:00:01', mtu: 1500 }],
    homes: [],
    announces: [],
    accepts: ['10.1.0.101'],
    services: [{ protocol: 'tcp', port: 80, health: 'healthy' }],
    unserved: [],
    offers: packOffers([]),
    configured: {},
    draining: false,
    restartLeaseMs: 0,
    capacity: 1,
    capacityFlows: 1000,
    ...changes,
  }
}

export type CoreOptions = Omit<GossipCoreOptions, 'nowMs'>

/** Options for the protocol core of host `index`, with the LAN preset. */
export function coreOptions(index: number, signer: Signer, changes: Partial<CoreOptions> = {}): CoreOptions {
  return {
    config: lanConfig(),
    signer,
    verify: verifySignature,
    record: recordOf(index),
    software: 'test',
    incarnation: 1,
    random: seededRandom(index + 1),
    ...changes,
  }
}

/**
 * Signs with a hash that has the id as its key, which a fuzzer cannot forge. Ed25519 would take nine tenths of a
 * fuzzer's time, and other tests cover it.
 */
export function cheapSigner(id: string): Signer {
  return { id, sign: (bytes) => hash('sha512', Buffer.concat([Buffer.from(`secret of ${id}`), bytes]), 'buffer') }
}

/** Accepts only signatures of these cheap signers. */
export function cheapVerifier(signers: readonly Signer[]): Verifier {
  const known = new Map(signers.map((signer) => [signer.id, signer]))
  return (id, bytes, signature) => {
    const signer = known.get(id)
    return signer !== undefined && Buffer.compare(signer.sign(bytes), signature) === 0
  }
}

const BASE58 = Array.from('123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz')

/** Returns cheap signers with random ids, which a malicious node uses to invent members. */
export function inventedSigners(random: Random, count: number): Signer[] {
  const inventId = (): string => `12D3KooW${Array.from({ length: 44 }, () => pick(random, BASE58)).join('')}`
  return Array.from({ length: count }, () => cheapSigner(inventId()))
}
