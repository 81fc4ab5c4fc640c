/**
 * UDP sessions to an anycast VIP behind ECMP. A UDP packet does not show whether it belongs to an existing session, but
 * it must still reach the same backend.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { answersDns, ask, DNS_SERVER, hostOf, WHO } from './dns-server.ts'
import { untilNextHops } from './routers.ts'

const name = `anyudp${process.pid}`
const PORTS = Array.from({ length: 200 }, (_, i) => 20_000 + i)
/** Difference in age with which a member counts as new to an older one: more than ten seconds. */
const OLDER_MS = 11_000
let lab: Lab
let address: string

beforeAll(async () => {
  const services = [
    { protocol: 'tcp', port: 80 },
    { protocol: 'udp', port: 53 },
  ]
  lab = await labUp({
    name,
    segments: 1,
    hostsPerSegment: 3,
    arrivals: 'anycast',
    family: '4',
    daemons: false,
    server: DNS_SERVER,
    overrides: Object.fromEntries(['h1', 'h2', 'h3'].map((host) => [host, { services }])),
  })
  address = anycastOf(lab.spec)[0]!
  await answersDns(lab)
})
afterAll(async () => await labDown(name))

const servers = async (): Promise<string[]> => (await ask(lab, address, WHO, PORTS)).map(hostOf)

it('UDP sessions keep their backend when a node joins and when a node drains', async () => {
  await Promise.all(['h1', 'h2'].map((host) => lab.startDaemon(host)))
  await untilNextHops(lab, 2)
  await new Promise((resolve) => setTimeout(resolve, OLDER_MS))
  const first = await servers()
  expect(new Set(first)).toEqual(new Set(['h1', 'h2']))
  await lab.startDaemon('h3')
  await untilNextHops(lab, 3)
  expect(await servers(), 'after a join').toEqual(first)
  await lab.exec('h1', ['dpr', 'node', 'drain', '--timeout', '0s'])
  await untilNextHops(lab, 2)
  expect(await servers(), 'after a drain').toEqual(first)
})
