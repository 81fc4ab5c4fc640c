/** Public IP discovery: the peers' responses, the resulting address and its persistence. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test } from 'vitest'
import { parseConfig } from '../../../../node/base/config/config.ts'
import {
  agreedAddress,
  agreedPublicAddress,
  serveObservedAddresses,
  queryObservedAddresses,
  keepReach,
  membersToAsk,
  readReach,
  withReach,
} from '../../../../node/features/members/reached-at.ts'
import type { MemberStatus } from '../../../../gossip/types.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { evaluatePublicIp } from '../../../../node/interfaces/doctor/configuration.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { FakeMembership } from '../../fake-membership.ts'
import { memberOf } from '../../members.ts'

const TOPIC = 'reached-at'
const [PUBLIC, GATEWAY, PRIVATE] = ['203.0.113.1', '198.51.100.1', '10.0.0.2']
const at = (address: string, answers = true) => ({ address, answers })

describe('agreement on the observed address', () => {
  test.each([
    ['there are no peers', 0, [], undefined],
    ['no peer responds', 3, [], undefined],
    ['the only peer has reached it', 1, [at(PUBLIC)], PUBLIC],
    ['the only peer has observed it but not reached it', 1, [at(PUBLIC, false)], undefined],
    ['one of two peers responds', 2, [at(PUBLIC)], undefined],
    ['all peers observe it and two have reached it', 4, [at(PUBLIC, false), at(PUBLIC), at(PUBLIC)], PUBLIC],
    ['an outbound-only NAT gateway', 2, [at(GATEWAY, false), at(GATEWAY, false)], undefined],
    [
      'the same, but one peer claims to have reached it',
      3,
      [at(GATEWAY, false), at(GATEWAY), at(GATEWAY, false)],
      undefined,
    ],
    ['one lies', 3, [at(PUBLIC), at('203.0.113.66'), at(PUBLIC)], undefined],
    ['one peer has reached the private address', 2, [at(PUBLIC), at(PRIVATE)], undefined],
    ['all peers have reached the private address', 2, [at(PRIVATE), at(PRIVATE)], PRIVATE],
  ])('%s', (_, asked, sightings, agreed) => expect(agreedAddress(sightings, asked)).toBe(agreed))

  test.each([
    ['two peers have reached the public IP', [at(PUBLIC), at(PUBLIC), at(PRIVATE)], [], PUBLIC],
    ['only a seed has reached the public IP', [at(PUBLIC), at(PRIVATE)], ['0'], PUBLIC],
    ['only a peer that is no seed has reached it', [at(PUBLIC), at(PRIVATE)], ['1'], undefined],
    ['a seed sees an outbound-only NAT gateway', [at(GATEWAY, false), at(PRIVATE)], ['0'], undefined],
    ['another peer contradicts the seed', [at(PUBLIC), at(GATEWAY), at(PRIVATE)], ['0'], undefined],
    ['another peer outside cannot confirm the seed', [at(PUBLIC), at(PUBLIC, false)], ['0'], undefined],
    ['no peer sees a public IP', [at(PRIVATE), at(PRIVATE)], [], PRIVATE],
  ])('in a private network, %s', (_, sightings, seeds, agreed) => {
    const byId = new Map(sightings.map((one, i) => [String(i), one]))
    expect(agreedPublicAddress(byId, byId.size, PRIVATE, new Set(seeds))).toBe(agreed)
  })

  test('failed and invalid responses are ignored', async () => {
    const membership = new FakeMembership(
      ['h1', 'h2', 'h3', 'h4', 'h5', 'h6'].map((id) => memberOf(id, {}, { self: id === 'h1' })),
    )
    const answers: Record<string, string> = {
      h2: JSON.stringify(at(PUBLIC)),
      h3: '{',
      h4: JSON.stringify(at('224.0.0.1')),
      h5: JSON.stringify({ address: PUBLIC, answers: 'yes' }),
    }
    for (const [id, text] of Object.entries(answers))
      membership.asks.prepare(`id-${id}`, TOPIC, () => Buffer.from(text))
    expect(await queryObservedAddresses(membersToAsk(membership), membership)).toEqual(new Map([['id-h2', at(PUBLIC)]]))
    expect(membership.asks.asked.map(({ to }) => to)).toEqual(['id-h2', 'id-h3', 'id-h4', 'id-h5', 'id-h6'])
  })

  test('a node asks the next eight live members in id order', () => {
    const STATUS: Record<string, MemberStatus> = { m12: 'dead', m13: 'suspect' }
    const ids = Array.from({ length: 20 }, (_, i) => `m${10 + i}`)
    const asked = (self: string) =>
      membersToAsk(
        new FakeMembership([
          memberOf(self, {}, { self: true }),
          ...ids.filter((id) => id !== self).map((id) => memberOf(id, {}, { status: STATUS[id] ?? 'alive' })),
        ]),
      ).map((id) => id.slice('id-'.length))
    expect(asked('m10')).toEqual(['m11', 'm13', 'm14', 'm15', 'm16', 'm17', 'm18', 'm19'])
    expect(asked('m27')).toEqual(['m28', 'm29', 'm10', 'm11', 'm13', 'm14', 'm15', 'm16'])
  })
})

describe('the responding peer', () => {
  test("returns only the caller's observed address, with a rate limit", async () => {
    const membership = new FakeMembership()
    let nowMs = 0
    serveObservedAddresses(membership, () => nowMs)
    const ask = async (from: string, question = '') =>
      JSON.parse(Buffer.from(await membership.asks.ask(from, TOPIC, Buffer.from(question))).toString()) as unknown
    membership.sights.set('h2', at(PUBLIC))
    expect(await ask('h2')).toEqual(at(PUBLIC))
    await expect(ask('h2')).rejects.toThrow('too many requests')
    await expect(ask('h3')).rejects.toThrow('no IPv4 connection')
    nowMs = 1_000
    expect(await ask('h2', '198.51.100.7')).toEqual(at(PUBLIC))
    for (let i = 0; i < 7; i++) await ask(`other${i}`).catch(() => undefined)
    await expect(ask('h4')).rejects.toThrow('too many requests')
  })
})

describe('a discovered address', () => {
  let stateDirectory: string
  beforeEach(() => void (stateDirectory = scratchDirectory('reach')))
  const configOf = (changes: object) =>
    parseConfig(
      JSON.stringify({
        name: 'h1',
        nodeAddress: PRIVATE,
        publishNodeAddress: true,
        publishedRanges: [],
        services: [{ protocol: 'tcp', port: 80 }],
        encryption: 'all',
        stateDirectory,
        ...changes,
      }),
      'c.yaml',
    )

  test.each([
    ['is in force', {}, PUBLIC],
    ['is not used if reachedAt is configured', { reachedAt: GATEWAY }, GATEWAY],
    ['is not used outside node-IP mode', { publishNodeAddress: false, publishedRanges: ['192.0.2.0/24'] }, undefined],
  ])('%s', (_, changes, reachedAt) => expect(withReach(configOf(changes), PUBLIC)?.reachedAt).toBe(reachedAt))

  test('is rejected if tunnels cannot cross the NAT', () => {
    expect(withReach(configOf({ encryption: 'none', tunnels: 'ip' }), PUBLIC)).toBeUndefined()
    expect(withReach(configOf({ encryption: 'none' }), PUBLIC)).toBeDefined()
    expect(withReach(configOf({ encryption: 'none', tunnels: 'ip' }), PRIVATE)).toBeDefined()
  })

  test('is saved for the next start with the same node IP', async () => {
    const config = configOf({})
    expect(readReach(linuxFiles, config)).toBeUndefined()
    await keepReach(linuxFiles, config, PUBLIC)
    expect(readReach(linuxFiles, config)).toBe(PUBLIC)
    expect(readReach(linuxFiles, configOf({ nodeAddress: '10.0.0.3' }))).toBeUndefined()
    expect(evaluatePublicIp(config)).toEqual([{ status: 'ok', found: `peers reach this host at ${PUBLIC}` }])
    expect(evaluatePublicIp(configOf({ encryption: 'none', tunnels: 'ip' }))).toMatchObject([{ status: 'warning' }])
    expect(evaluatePublicIp(configOf({ reachedAt: PUBLIC }))).toEqual([])
    writeFileSync(join(stateDirectory, 'reached-at.json'), '{}')
    expect(readReach(linuxFiles, config)).toBeUndefined()
  })
})
