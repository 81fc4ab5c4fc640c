/**
 * `dpr policy set` on a three-node cluster. All nodes apply the policy within 2 s, existing connections survive every
 * change, and new connections follow the new policy.
 */
import type { ChildProcess } from 'node:child_process'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { EventJson, PolicyJson } from '../../node/api/control-api.ts'
import { controlGet } from '../../node/api/control-client.ts'
import { dprJson, settledStatus } from './hosts.ts'
import { eventually } from '../patience.ts'

const NAME = `pset${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const CONNECTIONS = 30
/** Program of the client: each connection says again and again who served it, and says when it ends. */
const CLIENT = `
const { connect } = require('net')
const [address, count] = process.argv.slice(1)
for (let i = 0; i < Number(count); i++) {
  const socket = connect({ host: address, port: 80 })
  const ask = () => socket.write('GET / HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n')
  socket.on('connect', () => { ask(); setInterval(ask, 200) })
  socket.on('data', (data) => console.log(i + ' ' + /x-dpr-host: (\\S+)/i.exec(data)?.[1]))
  socket.on('error', (error) => console.log(i + ' ' + error.code))
  socket.on('close', () => console.log(i + ' closed'))
}
`

let lab: Lab
let client: ChildProcess
const said = new Map<string, string[]>()

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, policy: 'ring' })
  client = lab.spawn('client', [process.execPath, '-e', CLIENT, lab.host('h1').published[0]!, String(CONNECTIONS)])
  createInterface({ input: client.stdout! }).on('line', (line) => {
    const [connection, what] = line.split(' ') as [string, string]
    said.set(connection, [...(said.get(connection) ?? []), what])
  })
})
afterAll(async () => {
  client.kill('SIGKILL')
  await labDown(NAME)
})

const dpr = <T>(host: string, ...args: string[]): Promise<T> => dprJson<T>(lab, host, ...args)

const policyAt = (host: string): Promise<PolicyJson> => controlGet<PolicyJson>(lab.paths(host).socket, '/v1/policy')

/** Checks that every connection is answered anew, by the host that served it first and by no other. */
async function allGoOn(): Promise<void> {
  const before = new Map([...said].map(([connection, answers]) => [connection, answers.length]))
  await eventually(
    'answers on every connection',
    () => [...said],
    (all) => all.length === CONNECTIONS && all.every(([i, answers]) => answers.length > (before.get(i) ?? 0) + 1),
  )
  for (const [connection, answers] of said) expect(new Set(answers).size, `${connection}: ${answers.at(-1)}`).toBe(1)
}

it('connections on every node survive each change, and all nodes apply it within 2 s', async () => {
  await allGoOn()
  expect(new Set([...said.values()].map(([host]) => host))).toEqual(new Set(HOSTS))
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
    await allGoOn()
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
