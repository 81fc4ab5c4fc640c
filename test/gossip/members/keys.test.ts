/** Node identities, signatures and the cluster key file. */
import { describe, expect, test } from 'vitest'
import { generateClusterKey, parseClusterKey } from '../../../gossip/links/cluster-key.ts'
import { createSigner, generateIdentity, parseIdentity, verifySignature } from '../../../gossip/members/identity.ts'
import { a, b, codeOf } from './trust-fixtures.ts'

describe('identity', () => {
  test('round-trips through its stored form', async () => {
    const bytes = await generateIdentity()
    expect(bytes).toHaveLength(68)
    expect(createSigner(bytes).id).toBe(parseIdentity(Buffer.from(bytes)).id)
    expect(createSigner(bytes).id).toMatch(/^12D3KooW/)
  })
  test('invalid bytes are rejected with an error code', () => {
    expect(codeOf(() => parseIdentity(Buffer.from('nonsense')))).toBe('E_GOSSIP_IDENTITY')
  })
  test('a signature verifies with the id of its signer and no other', () => {
    const bytes = Buffer.from('words')
    expect(verifySignature(a.id, bytes, a.sign(bytes))).toBe(true)
    expect(verifySignature(b.id, bytes, a.sign(bytes))).toBe(false)
    expect(verifySignature(a.id, Buffer.from('other words'), a.sign(bytes))).toBe(false)
    expect(verifySignature('12D3KooWnonsense', bytes, a.sign(bytes))).toBe(false)
    expect(verifySignature(a.id, bytes, new Uint8Array(3))).toBe(false)
  })
})

describe('cluster key', () => {
  test('a generated key is accepted with any line ending', () => {
    const key = generateClusterKey()
    expect(Buffer.from(parseClusterKey(key)).toString()).toBe(key.trim())
    expect(parseClusterKey(Buffer.from(key.replaceAll('\n', '\r\n')))).toEqual(parseClusterKey(key))
    expect(generateClusterKey()).not.toBe(key)
  })
  test.each([
    { name: 'an empty file', text: ' \n', says: 'is empty' },
    { name: 'another kind of file', text: '-----BEGIN KEY-----\nx\n', says: '/key/swarm/psk/1.0.0/' },
    { name: 'another encoding', text: '/key/swarm/psk/1.0.0/\n/base64/\nAAAA', says: '/base16/' },
    { name: 'a truncated key', text: `/key/swarm/psk/1.0.0/\n/base16/\n${'a'.repeat(63)}`, says: '63 digits' },
    { name: 'a wrong digit', text: `/key/swarm/psk/1.0.0/\n/base16/\n${'g'.repeat(64)}`, says: 'hexadecimal' },
    { name: 'two keys', text: `/key/swarm/psk/1.0.0/\n/base16/\n${'a'.repeat(64)}\nmore`, says: 'three lines' },
  ])('$name is rejected with a specific message', ({ text, says }) => {
    expect(() => parseClusterKey(text)).toThrow(says)
    expect(codeOf(() => parseClusterKey(text))).toBe('E_GOSSIP_CLUSTER_KEY')
  })
})
