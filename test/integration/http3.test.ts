/**
 * HTTP/3 with nginx on every node, and NAT rebinding in the middle of a download. All connections are redirected to
 * peers. No download may fail, even during a drain or a daemon restart.
 */
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { HTTP3_SERVICES } from '../../lab/server/http3.ts'
import { untilPasses } from '../patience.ts'
import { heldServer, Http3Downloads } from './http3-downloads.ts'
import { metricsText, SUPERVISED, untilEligible } from './hosts.ts'

const NAME = `http3${process.pid}`
const HOSTS = ['h1', 'h2', 'h3', 'h4']
const DOWNLOADS = 30

let lab: Lab
let downloads: Http3Downloads
let address: string

beforeAll(async () => {
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { services: HTTP3_SERVICES }]))
  // h1 serves nothing itself, so everything at its VIP is redirected.
  lab = await labUp({ name: NAME, policy: 'router', server: heldServer(), daemons: false, overrides })
  address = lab.host('h1').published[0]!
  downloads = new Http3Downloads(lab)
  for (const host of HOSTS) await lab.startDaemon(host, SUPERVISED)
  await untilEligible(lab)
  await announcedBy('h1')
})
afterAll(() => labDown(NAME))

/** Drains a host until the end of the test, without waiting for connections. */
async function drain(host: string): Promise<void> {
  onTestFinished(async () => {
    await lab.exec(host, ['dpr', 'node', 'undrain'])
    await untilEligible(lab)
    await announcedBy('h1')
  })
  const { stdout, stderr } = await lab.exec(host, ['dpr', 'node', 'drain', '--timeout', '0s'])
  expect(
    (await lab.status(host)).conditions.map(({ code }) => code),
    stdout + stderr,
  ).toContain('drain-active')
}

/** Number of clients of this host's addresses that got another port, and stayed with their server. */
async function followed(host: string): Promise<number> {
  return Number(/event="flowsFollowed"\} (\d+)/u.exec(await metricsText(lab, host))?.[1])
}

/** Waits until this host, and nobody else, announces the address. */
async function announcedBy(host: string): Promise<void> {
  await untilPasses(async () => {
    const all = await Promise.all(HOSTS.map((name) => lab.status(name)))
    expect(all.filter(({ announces }) => announces.includes(address)).map(({ name }) => name)).toEqual([host])
  })
}

it('clients keep their backend after NAT rebinding', async () => {
  await downloads.begin(address, DOWNLOADS)
  await downloads.changePorts()
  expect(await downloads.end()).toEqual([])
  expect(await followed('h1')).toBe(DOWNLOADS)
  // A daemon that has just stood still keeps new connections.
  const { local, redirected } = (await lab.status('h1')).counters
  expect(local + redirected).toBe(DOWNLOADS)
  expect(redirected).toBeGreaterThan(DOWNLOADS / 2)
})

it('downloads survive a drain of a backend node', async () => {
  await downloads.begin(address, DOWNLOADS)
  await drain('h3')
  await downloads.changePorts()
  expect(await downloads.end()).toEqual([])
})

it('downloads survive a drain of the entry node, whose VIP moves to a peer', async () => {
  await downloads.begin(address, DOWNLOADS)
  await drain('h1')
  await announcedBy('h2')
  await downloads.changePorts()
  expect(await downloads.end()).toEqual([])
  expect(await followed('h2')).toBeGreaterThan(0)
})

it.each([
  ['a restart', 'SIGTERM'],
  ['a crash', 'SIGKILL'],
] as const)("downloads survive %s of the entry node's daemon", async (_name, signal) => {
  await downloads.begin(address, DOWNLOADS)
  await lab.killDaemon('h1', signal)
  await downloads.changePorts()
  await lab.startDaemon('h1', SUPERVISED)
  await announcedBy('h1')
  expect(await downloads.end()).toEqual([])
  await untilEligible(lab)
})

it("downloads survive when the entry node's daemon stays down until the VIP fails over", async () => {
  await downloads.begin(address, DOWNLOADS)
  await lab.killDaemon('h1', 'SIGKILL')
  await untilPasses(async () => expect((await lab.status('h2')).announces).toContain(address))
  await downloads.changePorts()
  expect(await downloads.end()).toEqual([])
  await lab.startDaemon('h1', SUPERVISED)
  await announcedBy('h1')
})
