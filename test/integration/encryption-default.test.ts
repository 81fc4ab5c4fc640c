/**
 * A node-IP cluster whose files have no `encryption` key is upgraded from the last release that sent cleartext by
 * default. Connections that were opened before the upgrade verify every byte until the cluster has switched.
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { olderDaemon } from '../older-version.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import {
  serversAnswer,
  startedNode,
  stopNode,
  SUPERVISED,
  untilConverged,
  untilPath,
  untilStatus,
  writeConfig,
  type TestDaemon,
} from './hosts.ts'
import { expectSurvival } from './long-lived-flows.ts'
import { capture } from './pcap.ts'

const NAME = `ed${process.pid}`
const RELEASE_0_4_0 = '579dabae'
const HOSTS = ['h1', 'h2', 'h3']
const MARK = 'nobody-on-the-way-shall-read-this'
const HIDE_WG = 'for f in $(which -a wg); do mount --bind /dev/null $(readlink -f $f); done && exec "$@"'
const WITHOUT_WG = ['unshare', '-m', 'sh', '-c', HIDE_WG, 'sh']

const directory = temporaryDirectory('encryption-default')
const daemons: Record<string, TestDaemon> = {}
let lab: Lab
let flows: SteadyClient | undefined
let tunnels: 'udp' | undefined = 'udp'

const older = (): string[] => olderDaemon(join(directory, 'older'), RELEASE_0_4_0)

async function start(host: string, wrapper: readonly string[] = [], encryption?: string): Promise<void> {
  if (daemons[host]?.isRunning()) await stopNode(daemons[host])
  const config = writeConfig(lab, host, join(directory, `${host}.yaml`), { encryption, tunnels })
  daemons[host] = await startedNode(lab, host, { config, wrapper: [...SUPERVISED, ...wrapper] })
}

async function sh(node: string, script: string): Promise<string> {
  const { code, stdout, stderr } = await lab.exec(node, ['sh', '-ec', script])
  if (code !== 0) throw new FailedConnection(`${script}: ${stderr}`)
  return stdout
}

const closePort = (): Promise<string> =>
  sh('router', "nft 'table ip closed { chain c { type filter hook forward priority 0; udp dport 51820 drop; }; }'")
const openPort = (): Promise<string> => sh('router', 'nft delete table ip closed')

const untilWarning = (host: string, text: RegExp) =>
  untilStatus(lab, host, ({ warnings }) => warnings.some((warning) => text.test(warning)))

/** Sends marked requests to a node. Returns the nodes that served them, and whether any was readable between nodes. */
async function requestsTo(host: string): Promise<{ servedBy: string[]; isReadable: boolean }> {
  const addresses = HOSTS.map((one) => lab.host(one).address)
  const between = ['src', 'dst'].map((end) => `(${addresses.map((address) => `${end} ${address}`).join(' or ')})`)
  const stop = await capture(lab, host, join(directory, 'between.pcap'), between.join(' and '))
  const curl = `curl -sS -m 20 -o /dev/null -D - -H 'X-Mark: ${MARK}' http://${lab.host(host).address}/`
  const headers = await sh('client', `for i in $(seq 30); do ${curl}; done`)
  const servedBy = new Set(headers.matchAll(/x-dpr-host: (\w+)/giu).map(([, name]) => name!))
  const isReadable = (await stop()).some(({ ip }) => Buffer.from(ip).includes(MARK))
  return { servedBy: [...servedBy].toSorted(), isReadable }
}

const untilServedBy = (host: string, backends: readonly string[]) =>
  eventually(
    `the backend nodes of ${host}`,
    () => requestsTo(host),
    ({ servedBy }) => servedBy.join() === backends.join(),
  )

beforeAll(async () => {
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { policy: { name: 'ring', slowStartMs: 0 } }]))
  // The lab's `encryption` only gives every host a device name of its own.
  const shape = { network: 'provider', segments: 1, hostsPerSegment: 3, encryption: 'all' } as const
  lab = await labUp({ name: NAME, ...shape, daemons: false, overrides })
  await serversAnswer(lab)
  await closePort()
  await Promise.all(['h1', 'h2'].map((host) => start(host, older())))
  await untilServedBy('h1', ['h1', 'h2'])
  const counts = { echo: 4, idle: 4, upload: 4, download: 4 }
  flows = new SteadyClient(lab, [lab.host('h1').address], { counts, intervalMs: 200, bulkBytes: 10_000 }, 1)
  await expectSurvival(flows)
})
afterAll(async () => {
  await flows?.end(5_000)
  await labDown(NAME)
})

it('an upgraded node without wg keeps forwarding, and names what is missing', async () => {
  const redirected = [...flows!.opened.values()].filter(({ host }) => host === 'h2').map(({ kind }) => kind)
  expect(redirected).toEqual(expect.arrayContaining(['echo', 'upload', 'download']))
  await start('h1', WITHOUT_WG)
  await untilWarning('h1', /cleartext until .*WireGuard does not run on this node.*upgrade h2/u)
  await expectSurvival(flows!)
  await start('h2')
  await untilWarning('h2', /cleartext until .*WireGuard does not run on h1/u)
  await expectSurvival(flows!)
  expect(await untilServedBy('h1', ['h1', 'h2'])).toMatchObject({ isReadable: true })
  expect((await lab.status('h2')).encryption).toBeNull()
})

it('a node that is added before the switch is used', async () => {
  await start('h3')
  await untilServedBy('h1', HOSTS)
  await untilServedBy('h3', HOSTS)
})

it('keeps forwarding while the port is closed', async () => {
  await sh('h1', `for f in $(which -a wg); do nsenter -m -t ${daemons['h1']!.pid} umount $(readlink -f $f); done`)
  await untilWarning('h2', /no WireGuard handshake with h1, h3: open UDP port 51820|with h3, h1: open/u)
  await untilServedBy('h1', HOSTS)
  await expectSurvival(flows!)
})

it('switches once the port is open, and loses no connection', async () => {
  await openPort()
  for (const host of HOSTS) {
    await untilStatus(lab, host, ({ encryption, paths }) => encryption !== null && paths.every((one) => one.encrypted))
  }
  await expectSurvival(flows!, 3_000)
  for (const host of HOSTS) expect(await untilServedBy(host, HOSTS)).toMatchObject({ isReadable: false })
  await flows!.end()
  expect([...flows!.ended.values()].filter(({ how }) => how !== 'closed')).toEqual([])
})

it.each([
  ['an older version', older, undefined],
  ['encryption: none', () => [], 'none'],
])('a peer with %s gets and sends no new flows, and serves its own clients', async (_, wrapper, encryption) => {
  await start('h3', wrapper(), encryption)
  await untilWarning('h1', /no new flows are redirected to or from h3: this node requires encryption/u)
  for (const peer of ['h1', 'h2']) await untilPath(lab, 'h3', peer, { open: false })
  await untilConverged(lab, HOSTS)
  expect(await requestsTo('h3')).toEqual({ servedBy: ['h3'], isReadable: false })
  expect(await requestsTo('h1')).toEqual({ servedBy: ['h1', 'h2'], isReadable: false })
})

it('never falls back, even if every node starts again without WireGuard', async () => {
  for (const host of HOSTS) {
    await sh(host, 'dpr node stop')
    await daemons[host]!.ended
  }
  await closePort()
  await Promise.all([start('h1', WITHOUT_WG), start('h2')])
  await untilConverged(lab, ['h1', 'h2'])
  for (const host of ['h1', 'h2']) expect(await requestsTo(host)).toEqual({ servedBy: [host], isReadable: false })
})

/** Replaces the cluster with a new one of h1 and h2, whose files have no `tunnels` key. */
async function startNewCluster(wrapper: readonly string[], encryption?: string): Promise<void> {
  for (const host of ['h1', 'h2']) {
    await sh(host, 'dpr node stop')
    await daemons[host]!.ended
    rmSync(lab.paths(host).state, { recursive: true })
  }
  tunnels = undefined
  await Promise.all(['h1', 'h2'].map((host) => start(host, wrapper, encryption)))
}

it(
  'a new cluster without WireGuard sends no cleartext and says why, also after a restart',
  { tags: 'long' },
  async () => {
    // The provider now passes IPIP, which a fallback would use.
    await sh('router', 'nft flush ruleset')
    await startNewCluster(WITHOUT_WG)
    for (const isRestart of [false, true]) {
      if (isRestart) for (const host of ['h1', 'h2']) await start(host, WITHOUT_WG)
      await untilConverged(lab, ['h1', 'h2'])
      for (const host of ['h1', 'h2']) {
        await untilWarning(host, /wireguard-tools/u)
        await untilWarning(host, /no new flows are redirected/u)
        expect(await requestsTo(host)).toEqual({ servedBy: [host], isReadable: false })
      }
    }
  },
)

it('a new cluster with encryption: none uses UDP tunnels', { tags: 'long' }, async () => {
  await startNewCluster([], 'none')
  await untilPath(lab, 'h1', 'h2', { open: true, tunnelPort: 7_600 })
  await untilServedBy('h1', ['h1', 'h2'])
})
