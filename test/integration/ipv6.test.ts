/**
 * Dual-stack VIPs on nodes with IPv4 node IPs. IPv6 clients are balanced like IPv4 clients, by `mac` and through
 * tunnels. Uploads pass links with a smaller MTU, and the VIP of a dead node fails over.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS_IPV6 } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { FlowsJson } from '../../node/base/schema/flow-api.ts'
import { eventually, untilPasses } from '../patience.ts'
import { DropWatch } from './drops.ts'
import { dprJson } from './hosts.ts'
import { countNames, NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { temporaryDirectory } from '../temporary.ts'
import { openIdle } from './idle-client.ts'

const name = `six${process.pid}`
const directory = temporaryDirectory('ipv6')
let lab: Lab
/** IPv6 VIP of h1, as URLs have it. */
let address: string

beforeAll(async () => {
  // h1 serves nothing itself, so everything at its VIPs is redirected.
  lab = await labUp({ name, family: 'both', policy: 'router', server: NGINX_SERVER })
  address = `[${lab.host('h1').published6[0]!}]`
})
afterAll(() => labDown(name))

it('new IPv4 and IPv6 connections are redirected to all peers', () =>
  repeatAfterStall(lab, async () => {
    for (const one of [address, lab.host('h1').published[0]!]) {
      const names = await countNames(lab, one, 30)
      unlessStalled(() => expect(Object.keys(names).toSorted(), one).toEqual(['h2', 'h3', 'h4']))
    }
  }))

/** Uploads 5 MB to every host that serves. */
async function uploadToAll(): Promise<void> {
  const bytes = Buffer.alloc(5 * 1024 * 1024)
  for (let i = 0; i < bytes.length; i += 4) bytes.writeUInt32LE((Math.imul(i, 2_654_435_761) ^ i) >>> 0, i)
  const path = join(directory, 'up')
  writeFileSync(path, bytes)
  const left = new Set(['h2', 'h3', 'h4'])
  for (let round = 0; round < 12 && left.size > 0; round++) {
    const host = await upload(lab, address, path, `up-${round}`)
    expect(sha256(serverFile(lab, host, `up-${round}`)), host).toBe(sha256(bytes))
    left.delete(host)
  }
  expect([...left]).toEqual([])
}

it('a 5 MB upload reaches each node without MTU drops', async () => {
  const drops = await DropWatch.begin(lab)
  await uploadToAll()
  expect(await drops.since('h1')).toEqual([])
})

it('uploads also pass links with MTU 1400, and clients learn the path MTU', async () => {
  const setMtu = async (mtu: string): Promise<void> => {
    for (const link of ['lan-a', 'lan-b']) await lab.exec('router', ['ip', 'link', 'set', link, 'mtu', mtu])
  }
  await setMtu('1400')
  onTestFinished(() => setMtu('1500'))
  await lab.exec('client', ['ip', '-6', 'route', 'flush', 'cache'])
  await uploadToAll()
  const { stdout } = await lab.exec('client', ['ip', '-6', 'route', 'get', address.slice(1, -1)])
  // A tunnel's outer header takes 20 of the 1,400 bytes.
  expect(stdout).toContain('mtu 1380')
})

it('`dpr flows` lists IPv6 flows, and `dpr trace` shows their path', async () => {
  const clients = openIdle(lab, lab.host('h1').published6, 4)
  await untilPasses(() => expect(clients.now().filter(({ host }) => host !== '')).toHaveLength(4))
  await untilPasses(async () => {
    const { flows } = await dprJson<FlowsJson>(lab, 'h1', 'flows', '--client', CLIENT_ADDRESS_IPV6, '--limit', '1000')
    expect(flows.filter(({ state }) => state === 'established').length).toBeGreaterThanOrEqual(4)
  })
  const traced = await lab.exec('h1', ['dpr', 'trace', `[${CLIENT_ADDRESS_IPV6}]:40000`, `${address}:80`])
  expect(traced.code, traced.stderr).toBe(0)
})

it('the IPv6 VIP of a dead host fails over', async () => {
  await lab.killHost('h2')
  const missing = (): Promise<unknown> => lab.waitAnswers(lab.host('h2').published6, 5_000)
  await eventually('the IPv6 VIP of h2', missing, (reason) => reason === undefined)
})
