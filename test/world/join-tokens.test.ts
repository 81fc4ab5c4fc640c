/** Listing and revoking join tokens from any node, through restarts, failures and key rotations. */
import { expect, it } from 'vitest'
import type { NewTokenJson, TokensJson } from '../../node/base/schema/token-api.ts'
import { inCluster, type Cluster } from './cluster.ts'
import { TRUST } from './documents.ts'
import { rotate } from './rotation.ts'

const create = (c: Cluster, name: string, body = {}) => c.post<NewTokenJson>(name, 'tokens/create', body)

async function listed(c: Cluster, name: string): Promise<string[]> {
  const { tokens, unanswered } = await c.post<TokensJson>(name, 'tokens/list')
  return [...tokens.map(({ id, issuer }) => `${id} of ${issuer}`), ...unanswered.map((node) => `without ${node.name}`)]
}

it('claims a revocation only if the issuer has saved it', () =>
  inCluster({ nodes: 2 }, async (c) => {
    const { id, createdAtMs, expiresAtMs } = await create(c, 'h1')
    expect(expiresAtMs! - createdAtMs).toBe(24 * 3_600_000)
    const revoke = (which = id) => c.post('h2', 'tokens/revoke', { id: which })
    await expect(revoke('0'.repeat(12))).rejects.toThrow('no node of this cluster has issued the token')

    const powerOn = c.powerOff('h1')
    await expect(revoke()).rejects.toThrow(`the token ${id} may still be valid: no response from h1`)
    expect(await listed(c, 'h2')).toEqual(['without h1'])
    powerOn()
    await c.pass(15_000)
    expect(await listed(c, 'h2')).toEqual([`${id} of h1`])

    expect(await revoke()).toEqual({ id, issuer: 'h1', was: 'valid' })
    c.powerOff('h1')()
    await c.pass(15_000)
    expect([await listed(c, 'h2'), await revoke()]).toEqual([[], { id, issuer: 'h1', was: 'revoked' }])
  }))

it('ends a token at its expiry, and the tokens of all nodes at a key rotation', () =>
  inCluster({ nodes: 2, config: TRUST }, async (c) => {
    await create(c, 'h1', { ttlMs: 1_000 })
    const { id } = await create(c, 'h2', { ttlMs: 0 })
    await c.pass(1_000)
    expect(await listed(c, 'h1')).toEqual([`${id} of h2`])
    await rotate(c, 'h1')
    expect(await listed(c, 'h1')).toEqual([])
  }))
