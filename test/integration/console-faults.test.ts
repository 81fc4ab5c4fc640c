/**
 * Injects eight faults into a real cluster. The console's overview page must show each one with its node, cause and
 * remedy, and clear it after the repair. A real browser also checks every page in light and dark mode and at desktop
 * and phone widths. Timings are printed at the end, but not asserted.
 */
import axe from 'axe-core'
import type { Page } from 'playwright-core'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { ProbeClient, SteadyClient } from '../../lab/load/clients.ts'
import { CLIENT_ADDRESS, serviceAddressesOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilPasses } from '../patience.ts'
import { openBrowser, type LabBrowser } from './browser.ts'

const NAME = `ill${process.pid}`
const LISTEN = '127.0.0.1:9601'
const CHECKED = [{ protocol: 'tcp', port: 80, check: { type: 'tcp' } }]
/** Capacity of a host, in connections. */
const FULL_AT = 40
/** A browser allows six connections per host. */
const WINDOWS = 7
/** Time limit for a page, which comes at once, but for machines that are busy. */
const LOADED_MS = 120_000

let lab: Lab
let chromium: LabBrowser
let page: Page
let url: string
const took: string[] = []

beforeAll(async () => {
  const services = { services: CHECKED }
  lab = await labUp({
    name: NAME,
    segments: 1,
    hostsPerSegment: 2,
    fullAt: FULL_AT,
    family: '4',
    overrides: { h1: { ...services, console: { listen: LISTEN } }, h2: services },
  })
  url = (await lab.exec('h1', ['dpr', 'console'])).stdout.split('\n', 1)[0]!
  chromium = await openBrowser(lab, 'h1')
  const context = await chromium.browser.newContext({ viewport: { width: 1_400, height: 900 } })
  context.setDefaultTimeout(LOADED_MS)
  page = await context.newPage()
  await page.goto(url)
  await untilSilent()
})
afterAll(async () => {
  console.log(
    ['time until the overview page showed the problem, and until it cleared after the repair', ...took].join('\n  '),
  )
  await chromium?.close()
  await labDown(NAME)
})

const problems = (): Promise<string[]> => page.locator('.problems li').allInnerTexts()

async function untilSilent(): Promise<void> {
  await untilPasses(async () => expect(await problems()).toEqual([]))
  expect(await page.title()).toMatch(/^Cluster/u)
}

async function run(host: string, argv: readonly string[]): Promise<void> {
  const { code, stderr } = await lab.exec(host, argv)
  expect([code, stderr]).toEqual([0, expect.any(String)])
}

/** Drains a host. Its own connections may go on: then the command ends with another code than 0. */
async function drain(host: string): Promise<void> {
  await lab.exec(host, ['dpr', 'node', 'drain', '--timeout', '0s'])
}

interface Fault {
  name: string
  /** Host, cause and remedy, as they stand on the page. */
  said: RegExp
  /** Begins the fault. @returns what mends it */
  begin: () => Promise<() => Promise<unknown>>
  /** Whether the fault is remembered for minutes. */
  isKept?: true
}

const FAULTS: readonly Fault[] = [
  {
    name: 'a backend server is down',
    said: /h2.*tcp\/80.*refused.*server/su,
    async begin() {
      await lab.killServer('h2')
      return () => lab.startServer('h2')
    },
  },
  {
    name: 'a node is unreachable',
    said: /h2.*(?:missing its probes.*will recover|no gossip.*check )/su,
    async begin() {
      await lab.killHost('h2')
      return () => lab.restoreHost('h2')
    },
  },
  {
    name: 'a node is left drained',
    said: /h2.*the node is drained.*dpr node undrain/su,
    async begin() {
      await drain('h2')
      return () => run('h2', ['dpr', 'node', 'undrain'])
    },
  },
  {
    name: 'a node is overloaded',
    said: /h\d.*the node is overloaded.*add a node/su,
    async begin() {
      const addresses = lab.hosts.flatMap(serviceAddressesOf)
      const client = new SteadyClient(lab, addresses, { counts: { idle: 6 * FULL_AT }, intervalMs: 1_000 }, 1)
      await client.untilOpen(60_000)
      return () => client.end()
    },
  },
  {
    name: 'a firewall blocks a service',
    said: /h2.*all services are unhealthy: tcp\/80.*timed out/su,
    async begin() {
      const rules = 'table inet site { chain in { type filter hook input priority 0; tcp dport 80 drop; }; }'
      await run('h2', ['nft', rules])
      return () => run('h2', ['nft', 'delete table inet site'])
    },
  },
  {
    name: 'a firewall drops clients, but not the health check',
    said: /h2 is ejected for tcp\/80 \(IPv4\).*no reply sent.*Check the firewall/su,
    async begin() {
      const rule = `ip saddr ${CLIENT_ADDRESS} tcp dport 80 drop`
      await run('h2', ['nft', `table inet site { chain in { type filter hook input priority 0; ${rule}; }; }`])
      const client = new ProbeClient(lab, serviceAddressesOf(lab.host('h2'))[0]!, 50, 10_000)
      return async () => {
        await run('h2', ['nft', 'delete table inet site'])
        await untilPasses(async () => expect((await lab.status('h2')).ejections).toEqual([]))
        await client.end()
      }
    },
  },
  {
    name: 'a conflicting host uses a VIP',
    said: /h2.*also uses VIP 10\.1\.0\.102.*some clients reach that host/su,
    isKept: true,
    async begin() {
      const [address] = serviceAddressesOf(lab.host('h2'))
      const asks = `const socket = require('node:dgram').createSocket('udp4')
        socket.bind(0, '${address}', () => socket.send('?', 9, '10.1.0.77', () => setTimeout(() => socket.close(), 200)))`
      await run('router', ['ip', 'address', 'add', `${address}/32`, 'dev', 'lan-a'])
      await run('router', [process.execPath, '-e', asks])
      await run('router', ['ip', 'address', 'del', `${address}/32`, 'dev', 'lan-a'])
      return async () => undefined
    },
  },
]

it.each(FAULTS)('$name', async ({ name, said, begin, isKept }) => {
  const begunMs = performance.now()
  const repair = await begin()
  const beganMs = performance.now()
  await untilPasses(async () => expect((await problems()).join('\n')).toMatch(said))
  const seenMs = performance.now()
  expect(await page.title()).toMatch(/^\(\d+\) Cluster/u)
  await repair()
  const repairedMs = performance.now()
  if (isKept !== true) await untilSilent()
  const seconds = (ms: number): string => `${(ms / 1_000).toFixed(1)} s`
  const [until, after] = [seenMs - beganMs, performance.now() - repairedMs].map(seconds)
  took.push(`${name}: ${until}, ${after} (made in ${seconds(beganMs - begunMs)})`)
})

it('seven concurrent windows receive live updates', async () => {
  const context = page.context()
  const windows = await Promise.all(Array.from({ length: WINDOWS }, () => context.newPage()))
  await Promise.all(windows.map((one) => one.goto(url)))
  const live = async (): Promise<void> => {
    for (const one of windows) expect(await one.locator('.fresh').innerText()).toMatch(/^live/u)
  }
  await untilPasses(live)
  await drain('h2')
  await untilPasses(async () => {
    for (const one of windows) expect(await one.locator('.problems').innerText()).toContain('drained')
  })
  await run('h2', ['dpr', 'node', 'undrain'])
  await live()
  await Promise.all(windows.map((one) => one.close()))
})

it('a link with an outdated token does not log the user out', async () => {
  const old = await page.context().newPage()
  await old.goto(url.replace(/token=.*/u, 'token=one-that-was-changed-since'))
  await old.locator('.host').first().waitFor()
  expect(old.url()).not.toContain('token')
  await old.reload()
  await old.locator('.host').first().waitFor()
  await old.close()
})

it.each([
  ['light', 1_400],
  ['dark', 390],
] as const)('no page has accessibility violations: %s, %i pixels', async (colorScheme, width) => {
  await page.emulateMedia({ colorScheme })
  await page.setViewportSize({ width, height: 900 })
  await page.evaluate(axe.source)
  for (const hash of [
    '',
    'hosts',
    'host/h2',
    'services',
    'service/tcp%2F80',
    'flows',
    'events',
    'trace',
    'address/10.1.0.102',
  ]) {
    await page.evaluate(`void (location.hash = ${JSON.stringify(`#/${hash}`)})`)
    await untilPasses(async () => expect(await page.locator('main').innerText()).not.toContain('…'))
    await page.evaluate(`for (const one of document.querySelectorAll('details')) one.open = true`)
    const broken = await page.evaluate(async () => {
      const there = globalThis as unknown as { axe: typeof axe }
      return (await there.axe.run()).violations.map(
        ({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(' ')}`,
      )
    })
    expect(broken, `#/${hash}`).toEqual([])
    const isWide = await page.evaluate('document.documentElement.scrollWidth > innerWidth')
    expect(isWide, `#/${hash} has to be scrolled sideways`).toBe(false)
  }
})
