/**
 * Tests the console in a real browser against a real cluster. Cluster changes must appear without a page reload. Set
 * CONSOLE_PICTURES=DIRECTORY and run with `-t 'asks for the token|shows the load'` to take the manual's screenshots.
 */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { serviceAddressesOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { openBrowser, type LabBrowser } from './browser.ts'
import { logLines } from './hosts.ts'
import { eventually, untilPasses } from '../patience.ts'

const name = `con${process.pid}`
const LISTEN = '127.0.0.1:9601'
const PICTURES = process.env['CONSOLE_PICTURES']
/** Hosts of the cluster; pictures have two segments. */
const HOSTS = ['h1', 'h2', 'h3', ...(PICTURES === undefined ? [] : ['h4', 'h5', 'h6'])]
const SERVED = { services: [{ protocol: 'tcp', port: 80, check: { type: 'tcp' } }] }
const MANUAL = readFileSync(join(import.meta.dirname, '../../docs/monitoring.md'), 'utf8')
const WAIT = { timeout: 60_000 }

let lab: Lab
let chromium: LabBrowser
let page: Page
let url: string
const wrong: string[] = []

beforeAll(async () => {
  lab = await labUp({
    name,
    segments: PICTURES === undefined ? 1 : 2,
    hostsPerSegment: 3,
    fullAt: 100,
    family: '4',
    overrides: {
      ...Object.fromEntries(HOSTS.map((host) => [host, SERVED])),
      h1: { ...SERVED, console: { listen: LISTEN, control: true } },
      // h3 warns until its proxy is set up, and the screenshots must show a healthy cluster.
      ...(PICTURES === undefined && {
        h3: { ...SERVED, console: { listen: LISTEN, control: true, auth: 'proxy', names: ['10.1.0.3'] } },
      }),
    },
  })
  const { stdout } = await lab.exec('h1', ['dpr', 'console'])
  url = stdout.split('\n', 1)[0]!
  chromium = await openBrowser(lab, 'h1')
  page = await chromium.browser.newPage({ viewport: { width: 1_240, height: 760 } })
  page.on('pageerror', (error) => wrong.push(error.message))
  page.on('console', (message) => message.type() === 'error' && wrong.push(message.text()))
})
afterAll(async () => {
  await chromium?.close()
  await labDown(name)
})

const tile = (host: string) => page.locator('.host', { has: page.locator(`.name:text-is("${host}")`) })
const holder = (address: string, host: string) =>
  page.locator('tr', { hasText: address }).getByRole('link', { name: host })

/**
 * Whether the page is still the one that was marked, so that whatever is open goes on: one that was loaded anew would have
 * forgotten the mark.
 */
async function marked(): Promise<boolean> {
  return page.evaluate(() => 'isMarked' in globalThis)
}

describe('cluster console', () => {
  it('asks for the token, and accepts it in the URL', async () => {
    await page.goto(`http://${LISTEN}/`)
    await page.getByLabel('Token').waitFor(WAIT)
    // The refusal is in the browser's own log.
    wrong.length = 0
    await page.goto(url)
    await tile('h3').waitFor(WAIT)
    expect(page.url()).not.toContain('token')
    await page.evaluate(() => Object.assign(globalThis, { isMarked: true }))
  })

  it('shows the load on a node and where the node redirects it', async () => {
    const [address] = serviceAddressesOf(lab.host('h1'))
    // An idle node redirects nothing until its next load sample, so new connections must keep arriving. The screenshots
    // need a constant count.
    const turnover = PICTURES === undefined && { replace: true, lifeMs: 5_000 }
    const load = { counts: { echo: 120, idle: 30 }, intervalMs: 1_000, ...turnover }
    const client = new SteadyClient(lab, [address!], load, 1)
    await page.locator('[title*="redirects"][title*="to h2"]').waitFor(WAIT)
    await page
      .locator('path.sent')
      .nth(1)
      .waitFor({ ...WAIT, state: 'attached' })
    if (PICTURES !== undefined) await takePictures(PICTURES)
    await client.end()
  })

  it('traces where a connection would go, and why', async () => {
    await page.getByRole('link', { name: 'Trace' }).click()
    await page.getByLabel('Client').fill('10.9.0.9')
    await page.getByLabel('Service', { exact: true }).fill(`${serviceAddressesOf(lab.host('h2'))[0]}:80`)
    await page.getByRole('button', { name: 'Trace' }).click()
    await page.getByText('new SYN', { exact: true }).waitFor(WAIT)
    await page.getByRole('heading', { name: 'On h2' }).waitFor(WAIT)
  })

  it('shows a dead node and the new owner of its VIP', async () => {
    await page.getByRole('link', { name: 'Cluster' }).click()
    const [address] = serviceAddressesOf(lab.host('h2'))
    await holder(address!, 'h2').waitFor(WAIT)
    const headline = page.locator('.headline')
    await headline.filter({ hasText: /all \d nodes serving/u }).waitFor(WAIT)
    await lab.killHost('h2')
    await holder(address!, 'h1').or(holder(address!, 'h3')).waitFor(WAIT)
    await headline
      .filter({ hasText: /\d of \d nodes serving/u })
      .locator('.bad', { hasText: 'dead: h2' })
      .waitFor(WAIT)
    await lab.restoreHost('h2')
    await holder(address!, 'h2').waitFor(WAIT)
    expect(await marked()).toBe(true)
  })

  it('marks its data as stale when the daemon stops, then reconnects', async () => {
    const stop = await lab.exec('h1', ['dpr', 'node', 'stop', '--no-drain'])
    expect(stop.stdout).toContain('daemon stopped')
    expect(logLines(lab, 'h1').filter(({ event }) => event === 'undo-failed')).toEqual([])
    await page.locator('.fresh.old').waitFor(WAIT)
    await lab.startDaemon('h1')
    await page.locator('.fresh:not(.old)', { hasText: 'live' }).waitFor(WAIT)
    expect(await marked()).toBe(true)
  })

  it('drains its node after confirmation', async () => {
    await eventually(
      'a host that can take its connections',
      () => lab.peers('h1'),
      (peers) => peers.some(({ self, eligible }) => !self && eligible),
    )
    await tile('h1').click()
    page.once('dialog', (dialog) => void dialog.accept())
    await page.getByRole('button', { name: 'Drain this node', exact: true }).click()
    await page.getByRole('button', { name: 'Undrain this node' }).click(WAIT)
    await page.getByRole('button', { name: 'Drain this node', exact: true }).waitFor(WAIT)
  })
})

it('drains a node through an authenticating nginx proxy configured as in the manual', async () => {
  const file = (path: string): string => join(lab.paths('h3').work, path)
  const [, conf] = /^ {4}(include .+)$/mu.exec((await lab.exec('h3', ['dpr', 'console'])).stdout)!
  const location = /^```nginx\n([^]*?)\}\n^```$/mu.exec(MANUAL)![1]!.replace('/etc/nginx/dpr.users', file('dpr.users'))
  writeFileSync(file('dpr.users'), 'me:{PLAIN}secret\n')
  writeFileSync(
    file('nginx.conf'),
    `user root; pid ${file('nginx.pid')}; events {} http { access_log off; server { listen 8080; ${location} ${conf} } } }`,
  )
  const nginx = lab.spawn('h3', ['nginx', '-c', file('nginx.conf'), '-e', 'stderr', '-g', 'daemon off;'], 'ignore')
  const context = await chromium.browser.newContext({ httpCredentials: { username: 'me', password: 'secret' } })
  const proxied = await context.newPage()
  const { address } = lab.host('h3')
  await untilPasses(() => proxied.goto(`http://${address}:8080/#/host/h3`))
  proxied.on('dialog', (dialog) => void dialog.accept())
  await proxied.getByRole('button', { name: 'Drain this node', exact: true }).click(WAIT)
  await proxied.getByRole('button', { name: 'Undrain this node' }).click(WAIT)
  await proxied.getByRole('button', { name: 'Drain this node', exact: true }).waitFor(WAIT)
  await context.close()
  nginx.kill()
})

it('shows a hundred nodes, and escapes HTML in node names', async () => {
  const server = lab.spawn('h1', [process.execPath, join(import.meta.dirname, 'many-hosts-main.ts')])
  await once(server.stdout!, 'data')
  await page.goto('http://127.0.0.1:9701/')
  await page.locator('.host').nth(99).waitFor(WAIT)
  expect(await page.locator('.name', { hasText: '<img src=x' }).count()).toBe(1)
  await page.locator('.events', { hasText: '<img src=x' }).waitFor(WAIT)
  expect(await page.locator('img').count()).toBe(0)
  expect(await page.title()).toContain('DPR')
  server.kill()
})

it('logs no browser errors', () => {
  // While a daemon is away, the browser notes that it cannot be reached.
  expect(wrong.filter((text) => !/Failed to load resource|ERR_/u.test(text))).toEqual([])
})

async function takePictures(directory: string): Promise<void> {
  await page.getByText(/^150\s*flows$/u).waitFor(WAIT)
  await page.locator('.problems').waitFor({ ...WAIT, state: 'detached' })
  await page.evaluate('scrollTo(0, 0)')
  for (const [file, colorScheme] of [
    ['console.png', 'light'],
    ['console-dark.png', 'dark'],
  ] as const) {
    await page.emulateMedia({ colorScheme })
    await page.screenshot({ path: join(directory, file) })
  }
  await page.emulateMedia({ colorScheme: 'light' })
}
