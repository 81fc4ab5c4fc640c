/** The cluster-wide policy: validation, precedence over the configuration file, and persistence. */
import { mkdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import type { Setting } from '../../../../gossip/types.ts'
import { ClusterPolicy } from '../../../../node/features/members/cluster-policy.ts'
import { EventLog } from '../../../../node/base/event-log.ts'
import type { NodeError } from '../../../../node/base/errors.ts'
import { createLogger } from '../../../../node/base/log.ts'
import {
  changedPolicy,
  policyBytes,
  policyDifference,
  policyFrom,
  type PolicyValue,
} from '../../../../node/features/members/policy-setting.ts'
import { SettingsFile } from '../../../../node/features/members/settings-file.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { boottimeMs } from '../../../../system/linux/libc.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { FakeMembership } from '../../fake-membership.ts'
import { renderPolicy } from '../../../../cli/commands/policy/show.ts'

const INITIAL: PolicyValue = { name: 'above-average', tolerance: 0.05, z: 1, minLoad: 0.05, slowStartMs: 10_000 }
const SILENT = createLogger({ level: 'silent', format: 'json' }, { write: () => undefined })

let dir: string
let membership: FakeMembership
let warnings: Warnings
let eventLog: EventLog
let used: PolicyValue[]

beforeEach(() => {
  dir = scratchDirectory('policy')
  membership = new FakeMembership()
  warnings = new Warnings()
  eventLog = new EventLog({ log: SILENT, now: () => 0 })
  used = []
})

function policyOf(): ClusterPolicy {
  const file = new SettingsFile(linuxFiles, dir)
  const policy = new ClusterPolicy({
    initial: INITIAL,
    membership,
    file,
    eventLog,
    log: SILENT,
    warnings,
    nowMs: boottimeMs,
  })
  policy.follow({ setPolicy: (value) => used.push(value), isInForce: () => true })
  // Otherwise a write that outlasts the directory is retried forever, on the fake clocks of later test files too.
  onTestFinished(() => policy.stop())
  return policy
}

function heard(value: Uint8Array, version = 1): Setting {
  const signed = { bytes: Uint8Array.of(version), signature: new Uint8Array(64) }
  return { name: 'policy', version, writer: 'id-h2', wallMs: 5, value, heardAtMs: 0, signed }
}

describe('validation', () => {
  test('only the given keys change', () => {
    expect(changedPolicy(INITIAL, { name: 'ring', z: 2 })).toEqual({ ...INITIAL, name: 'ring', z: 2 })
  })

  test.each([
    [{ name: 'ring' }, 'above-average → ring'],
    [{ tolerance: 0.1, z: 2 }, 'tolerance 0.05 → 0.1, z 1 → 2'],
    [{ name: 'ring', minLoad: 0 }, 'above-average → ring, minLoad 0.05 → 0'],
    [{}, 'above-average unchanged'],
  ])('%j: %s', (change, text) => {
    expect(policyDifference(INITIAL, changedPolicy(INITIAL, change))).toBe(text)
  })

  test.each([
    [{ name: 'rnig' }, 'NAME is "rnig"', 'use one of above-average, ring, hash, router, local'],
    [{ tolerance: 'much' }, '--tolerance is "much"', 'use a number from 0 to 10'],
    [{ z: -1 }, '--z is -1', 'use a number from 0 to 10'],
    [{ minLoad: '' }, '--min-load is ""', 'use a number from 0 to 1'],
    [{ slowStartMs: 1.5 }, '--slow-start-ms is 1.5', 'use an integer from 0 to 600000'],
    [{ colour: 1 }, 'unknown policy setting: colour', 'use name, tolerance, z, minLoad, slowStartMs'],
  ])('%j: is rejected with the valid values', (change, message, remedy) => {
    expect(() => changedPolicy(INITIAL, change)).toThrow(
      expect.objectContaining({ code: 'E_USAGE', message, remedy }) as NodeError,
    )
  })

  test('a policy round-trips, and unknown keys from a later version are ignored', () => {
    expect(policyFrom(policyBytes(INITIAL))).toEqual(INITIAL)
    const later = new TextEncoder().encode(JSON.stringify({ ...INITIAL, later: 1 }))
    expect(policyFrom(later)).toEqual(INITIAL)
    for (const text of ['', '{', 'null', '[]', '{"name":"later"}', '{"name":"ring","z":"2"}']) {
      expect(policyFrom(new TextEncoder().encode(text)), text).toBeUndefined()
    }
  })
})

describe('precedence', () => {
  test('the configured policy applies until one is set, which then survives restarts', async () => {
    const policy = policyOf()
    expect(await policy.show()).toMatchObject({ version: 0, setBy: null, policy: INITIAL })
    expect(policy.isSet).toBe(false)
    await policy.write({ name: 'ring' }, false)
    expect(used.map(({ name }) => name)).toEqual(['above-average', 'ring'])
    expect(policy.isSet).toBe(true)
    expect(await policy.show()).toMatchObject({ version: 1, setBy: { name: 'h1' }, policy: { name: 'ring' } })
    expect(eventLog.list().map(({ type, why }) => [type, why])).toEqual([
      ['policy', 'above-average → ring, version 1, set by h1'],
    ])
    used = []
    policyOf()
    expect(
      used.map(({ name }) => name),
      'of a next life, which gossip tells of it',
    ).toEqual(['ring'])
  })

  test('a reloaded configuration applies only while no policy is set', async () => {
    const policy = policyOf()
    policy.setInitial({ ...INITIAL, tolerance: 0.5 })
    expect(used.at(-1)!.tolerance).toBe(0.5)
    await policy.write({ name: 'ring' }, false)
    policy.setInitial(INITIAL)
    expect(used.at(-1)).toEqual({ ...INITIAL, name: 'ring', tolerance: 0.5 })
  })

  test('a policy set by a peer is applied, and an unsupported one only causes a warning', () => {
    const policy = policyOf()
    membership.hear(heard(policyBytes({ ...INITIAL, name: 'local' })))
    expect(policy.policy.name).toBe('local')
    membership.hear(heard(new TextEncoder().encode('{"name":"later"}'), 2))
    expect(policy.policy.name).toBe('local')
    expect(warnings.texts).toEqual([expect.stringContaining('and keeps using local')])
    membership.hear(heard(policyBytes(INITIAL), 3))
    expect([policy.policy.name, warnings.texts]).toEqual(['above-average', []])
  })

  test('the event names a writer whose record arrives after the policy', () => {
    vi.useFakeTimers()
    onTestFinished(() => void vi.useRealTimers())
    policyOf()
    const members = membership.members()
    membership.members = () => members.filter(({ self }) => self)
    membership.hear(heard(policyBytes(INITIAL)))
    membership.members = () => members
    vi.advanceTimersByTime(10_000)
    expect(eventLog.list()).toMatchObject([{ member: 'h2', why: 'above-average unchanged, version 1, set by h2' }])
  })

  test('rapid changes are coalesced into few events that include the last change', () => {
    vi.useFakeTimers()
    try {
      const policy = policyOf()
      const names = ['local', 'ring'] as const
      for (let i = 1; i <= 1_000; i++) membership.hear(heard(policyBytes({ ...INITIAL, name: names[i % 2]! }), i))
      expect([policy.policy.name, eventLog.list().length]).toEqual(['local', 16])
      vi.advanceTimersByTime(10_000)
      expect(
        eventLog
          .list()
          .slice(16)
          .map(({ why }) => why),
      ).toEqual(['local unchanged, version 1000, set by h2; 983 intermediate changes not logged'])
    } finally {
      vi.useRealTimers()
    }
  })

  test('switching away from hash requires force, because its flows have no flow entries', async () => {
    const policy = policyOf()
    await policy.write({ name: 'hash' }, false)
    await expect(policy.write({ name: 'ring' }, false)).rejects.toMatchObject({ code: 'E_POLICY_DISTURBS' })
    await policy.write({ name: 'ring' }, true)
    expect(policy.policy.name).toBe('ring')
  })

  test('queries and reports which members have the policy in effect', async () => {
    const policy = policyOf()
    const stand = { version: 0, writer: null, inForce: true }
    const answer = (value: unknown) => () => new TextEncoder().encode(JSON.stringify(value))
    const [, h2] = membership.members()
    expect((await policy.show()).members).toEqual([
      { name: 'h1', inStep: true },
      { name: 'h2', inStep: null },
    ])
    membership.asks.prepare(h2!.record.id, 'policy.stand', answer(stand))
    expect((await policy.show()).members[1]).toEqual({ name: 'h2', inStep: true })
    membership.asks.prepare(h2!.record.id, 'policy.stand', answer({ ...stand, version: 3 }))
    const shown = await policy.show()
    expect(shown.members[1]).toEqual({ name: 'h2', inStep: false })
    expect(renderPolicy(shown)).toMatch(/applied on +1 of 2 nodes; pending: h2/)
    membership.asks.prepare(h2!.record.id, 'policy.stand', answer({ version: 'x' }))
    expect((await policy.show()).members[1]).toEqual({ name: 'h2', inStep: null })
  })
})

describe('the settings file', () => {
  const path = () => join(dir, 'settings.json')

  test('is saved with mode 0600 and loaded unchanged', async () => {
    const policy = policyOf()
    await policy.write({ name: 'ring' }, false)
    expect((statSync(path()).mode & 0o777).toString(8)).toBe('600')
    const [settings, reason] = await new SettingsFile(linuxFiles, dir).load()
    expect([settings, reason]).toEqual([membership.written.map(({ signed }) => signed), undefined])
  })

  test.each([
    ['empty', ''],
    ['truncated', '{"version":1,"settings":[{"by'],
    ['of another format', '{"version":2,"settings":[]}'],
    ['with invalid base64', '{"version":1,"settings":[{"bytes":"?","signature":""}]}'],
    ['endless', 'x'.repeat(100_000)],
  ])('%s: is ignored with a reason', async (_name, text) => {
    writeFileSync(path(), text)
    const [settings, reason] = await new SettingsFile(linuxFiles, dir).load()
    expect([settings, reason]).toEqual([[], expect.stringMatching(/^ignoring .*settings\.json: /u)])
  })

  test('may be missing', async () => {
    expect(await new SettingsFile(linuxFiles, dir).load()).toEqual([[]])
  })

  test('a failed write still sets the policy, raises a warning and returns an error', async () => {
    const policy = policyOf()
    rmSync(dir, { recursive: true })
    await expect(policy.write({ name: 'ring' }, false)).rejects.toMatchObject({
      code: 'E_FILE_UNWRITABLE',
      message: expect.stringMatching(/^the policy is set, but could not be saved on this node: .*settings\.json/u),
    })
    expect(policy.policy.name).toBe('ring')
    expect(warnings.texts).toEqual([expect.stringContaining('settings.json')])
    mkdirSync(dir)
    await policy.stop()
    expect(warnings.texts).toEqual([])
    expect((await new SettingsFile(linuxFiles, dir).load())[0]).toEqual(membership.written.map(({ signed }) => signed))
  })
})

describe('a reset', () => {
  test("returns to this node's latest file, also after a restart", async () => {
    const policy = policyOf()
    await policy.write({ name: 'ring' }, false)
    policy.setInitial({ ...INITIAL, z: 3 })
    expect(await policy.reset(false)).toMatchObject({ policy: { ...INITIAL, z: 3 }, version: 0, setBy: null })
    policy.setInitial({ ...INITIAL, z: 4 })
    expect([policy.isSet, used.at(-1)!.z]).toEqual([false, 4])
    expect(policyOf()).toMatchObject({ isSet: false, policy: INITIAL })
  })

  test("carries the writer's configured policy", async () => {
    await policyOf().reset(false)
    expect(policyFrom(membership.settings()[0]!.value)).toEqual(INITIAL)
  })

  test('leaves the hash policy only by force', async () => {
    const policy = policyOf()
    await policy.write({ name: 'hash' }, false)
    await expect(policy.reset(false)).rejects.toMatchObject({ code: 'E_POLICY_DISTURBS' })
    expect((await policy.reset(true)).policy).toEqual(INITIAL)
  })
})
