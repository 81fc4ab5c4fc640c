/** A query of hundreds of members, some of which misbehave. */
import { expect, test } from 'vitest'
import { TOPIC_CONFIG_VALIDATE } from '../../../../node/interfaces/configuration/messages.ts'
import { queryNodes } from '../../../../node/interfaces/configuration/node-query.ts'
import { memberOf } from '../../members.ts'

test('a query limits its parallel requests, and tells faulty members from absent ones', async () => {
  const members = Array.from({ length: 500 }, (_, i) => memberOf(`n${i}`, { document: { version: 0, hash: '' } }))
  const errors = ['E_ASK_UNREACHABLE', 'E_ASK_NO_HANDLER', 'E_ASK_TOO_LATE', 'E_ASK_FAILED']
  let [open, most] = [0, 0]
  const ask = async (id: string, _topic: unknown, request: Uint8Array) => {
    most = Math.max(most, ++open)
    await Promise.resolve()
    open--
    const place = members.findIndex(({ record }) => record.id === id)
    if (place < errors.length) throw Object.assign(new Error('a\nb'), { code: errors[place] })
    return place === errors.length ? new Uint8Array() : request
  }
  const results = await queryNodes({ members: () => members, ask }, () => 0, {
    topic: TOPIC_CONFIG_VALIDATE,
    requests: [Uint8Array.of(1), Uint8Array.of(2)],
    read: (bytes) => bytes[0],
    skip: ['n5'],
  })
  expect(results.slice(0, 6).map(({ state }) => state)).toEqual([
    'away',
    'away',
    'failed',
    'failed',
    'failed',
    'skipped',
  ])
  expect(results[3]).toMatchObject({ why: String.raw`a\u000ab` })
  expect(results.filter((node) => node.state === 'responded' && node.response === 2)).toHaveLength(494)
  expect(most).toBeLessThanOrEqual(128)
})
