/**
 * `dpr policy set` on a three-node cluster. All nodes apply the policy within 2 s, existing connections survive every
 * change, and new connections follow the new policy.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { EventJson, PolicyJson } from '../../node/base/schema/control-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { dprJson, settledStatus } from './hosts.ts'
import { eventually } from '../patience.ts'
import { expectSurvival, flowsByHost, openFlows } from './long-lived-flows.ts'

const NAME = `pset${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const CONNECTIONS = 30

let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, policy: 'ring' })
})
afterAll(() => labDown(NAME))

const dpr = <T>(host: string, ...args: string[]): Promise<T> => dprJson<T>(lab, host, ...args)

const policyAt = (host: string): Promise<PolicyJson> => controlGet<PolicyJson>(lab.paths(host).socket, '/v1/policy')

it('connections on every node survive each change, and all nodes apply it within 2 s', async () => {
  const flows = openFlows(lab, lab.host('h1').published[0]!, CONNECTIONS, 200)
  await expectSurvival(flows)
  expect(Object.keys(flowsByHost(flows)).toSorted()).toEqual(HOSTS)
  for (const [by, name] of [
    ['h2', 'local'],
    ['h3', 'router'],
    ['h1', 'above-average'],
    ['h2', 'hash'],
  ] as const) {
    const before = (await lab.status('h1')).snapshotVersion
    const set = await dpr<PolicyJson>(by, 'policy', 'set', name)
    expect(set.members, name).toEqual(HOSTS.map((host) => ({ name: host, inStep: true })))
    for (const host of HOSTS) {
      expect(await policyAt(host)).toMatchObject({ policy: { name }, version: set.version, setBy: { name: by } })
      expect((await lab.status(host)).policy).toBe(name)
    }
    expect((await lab.status('h1')).snapshotVersion, 'new tables').toBeGreaterThan(before)
    await expectSurvival(flows)
  }
})

it('new connections follow the new policy', async () => {
  await dpr('h1', 'policy', 'set', 'local', '--force')
  const { counters } = await settledStatus(lab, 'h1')
  for (let i = 0; i < 10; i++) await lab.exec('client', ['curl', '-s', `http://${lab.host('h1').published[0]}/`])
  const after = (await settledStatus(lab, 'h1')).counters
  expect([after.local - counters.local, after.redirected - counters.redirected]).toEqual([10, 0])
})

it('an invalid setting is reported and changes nothing', async () => {
  const { stderr } = await lab.exec('h1', ['dpr', 'policy', 'set', 'local', '--tolerance', 'much'])
  expect(stderr).toContain('--tolerance is "much"; use a number from 0 to 10')
  expect((await policyAt('h1')).policy.name).toBe('local')
})

it('the event log shows each change and the node that set it', async () => {
  const events = await dpr<EventJson[]>('h3', 'events')
  const whys = events.filter(({ type }) => type === 'policy').map(({ member, why }) => `${member}: ${why}`)
  expect(whys[0]).toBe('h2: ring → local, version 1, set by h2')
  expect(whys.at(-1)).toBe('h1: hash → local, version 5, set by h1')
  expect(events.map(({ type }) => type)).toContain('started')
})

it('persists when all daemons are killed right after the change: first on the node that set it, then on its peers', async () => {
  const set = await dpr<PolicyJson>('h3', 'policy', 'set', 'router')
  await Promise.all(HOSTS.map((host) => lab.killDaemon(host, 'SIGKILL')))
  const known = (hosts: string[]) => () =>
    Promise.all(hosts.map((host) => policyAt(host).then(({ policy, version }) => `${policy.name} ${version}`, String)))
  const isKnown = (all: string[]) => all.every((one) => one === `router ${set.version}`)
  await lab.startDaemon('h3')
  await eventually('policy of h3', known(['h3']), isKnown)
  for (const host of ['h1', 'h2']) await lab.startDaemon(host)
  await eventually('policies', known(HOSTS), isKnown)
})

it('a reload and the status name the override, and a reset applies the file', async () => {
  const file = lab.paths('h2').config
  const config = parse(readFileSync(file, 'utf8'))
  writeFileSync(file, stringify({ ...config, policy: { ...config.policy, name: 'local' } }))
  expect(await dpr('h2', 'node', 'reload')).toEqual({ changed: [], needRestart: [], overridden: ['policy.name'] })
  expect((await lab.exec('h2', ['dpr', 'status'])).stdout).toMatch(/router \(overrides .* dpr policy reset\)/u)
  await dpr('h1', 'policy', 'reset')
  const policies = () => Promise.all(HOSTS.map(async (host) => (await lab.status(host)).policy))
  await eventually('the configured policies', policies, (names) => names.join() === 'ring,local,ring')
  expect((await lab.status('h2')).isPolicySet).toBeUndefined()
})
