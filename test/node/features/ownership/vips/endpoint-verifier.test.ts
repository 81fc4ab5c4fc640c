import { describe, expect, it } from 'vitest'
import { GossipError } from '../../../../../gossip/errors.ts'
import type { GossipErrorCode } from '../../../../../gossip/errors.ts'
import { memberEndpoint } from '../../../../../node/state/claims.ts'
import { EndpointVerifier } from '../../../../../node/features/ownership/vips/endpoint-verifier.ts'
import { memberOf } from '../../../members.ts'

const [one, other] = [memberOf('h2'), memberOf('h3')]

/** Verifies endpoints every 100 ms of virtual time. @returns who was asked when, and which members never answered */
async function meet(code: GossipErrorCode, looks: number) {
  const asked: string[] = []
  let nowMs = 0
  const ask = (id: string): Promise<never> => {
    asked.push(`${nowMs} ${id}`)
    return Promise.reject(new GossipError(code, 'no', ''))
  }
  const verifier = new EndpointVerifier(ask)
  for (; nowMs < looks * 100; nowMs += 100) {
    const unmet = [one, other].filter((member) => !verifier.absent.has(memberEndpoint(member)))
    verifier.verifyNext(unmet, nowMs)
    await new Promise((resolve) => setImmediate(resolve))
  }
  return { asked, absent: [...verifier.absent] }
}

describe('endpoint verification', () => {
  it('is attempted twice per peer, at most once a second', async () => {
    expect(await meet('E_ASK_UNREACHABLE', 100)).toEqual({
      asked: ['0 id-h2', '1000 id-h2', '2000 id-h3', '3000 id-h3'],
      absent: [memberEndpoint(one), memberEndpoint(other)],
    })
  })

  it('succeeds on any response, including that of a version without this request type', async () => {
    expect((await meet('E_ASK_NO_HANDLER', 30)).absent).toEqual([])
  })
})
