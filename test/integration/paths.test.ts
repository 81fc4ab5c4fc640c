/**
 * Forwarding paths fail while gossip still works. Real daemons run behind switch and router filters that match only
 * redirected packets.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { PathJson } from '../../node/base/schema/control-api.ts'
import { expectBackends } from './backends.ts'
import { DropWatch } from './drops.ts'
import { logLines, sh, untilPath } from './hosts.ts'
import { NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { eventually, untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const directory = temporaryDirectory('paths')

/** Drops frames that enter the switch from a host and match. */
async function dropAtSwitch(lab: Lab, from: string, ...matches: string[]): Promise<() => Promise<unknown>> {
  const rules = matches.map((match) => `nft add rule netdev cut in ${match} drop`).join('; ')
  const chain = `{ type filter hook ingress device "${from}" priority 0; }`
  await sh(lab, 'switch', `nft add table netdev cut; nft 'add chain netdev cut in ${chain}'; ${rules}`)
  return () => sh(lab, 'switch', 'nft delete table netdev cut')
}

/** Drops packets that the router forwards or says and that match. */
async function dropAtRouter(lab: Lab, hook: 'forward' | 'output', match: string): Promise<() => Promise<unknown>> {
  const chain = `{ type filter hook ${hook} priority 0; }`
  await sh(
    lab,
    'router',
    `nft add table ip cut; nft 'add chain ip cut out ${chain}'; nft add rule ip cut out ${match} drop`,
  )
  return () => sh(lab, 'router', 'nft delete table ip cut')
}

async function pathFrom(lab: Lab, host: string, to: string): Promise<PathJson> {
  return (await lab.status(host)).paths.find(({ name }) => name === to)!
}

const served = (lab: Lab, address: string, by: string): Promise<void> => expectBackends(lab, { address }, [by])

function randomFile(name: string, bytes: number): string {
  const path = join(directory, name)
  writeFileSync(path, randomBytes(bytes))
  return path
}

describe('on one segment', () => {
  const name = `path${process.pid}`
  let lab: Lab
  let drops: DropWatch
  let p1: string
  let p2: string
  let toH2: string

  beforeAll(async () => {
    // Connections that arrive at one of the two are served by the other, as long as packets get there.
    lab = await labUp({ name, segments: 1, hostsPerSegment: 2, policy: 'router', server: NGINX_SERVER })
    drops = await DropWatch.begin(lab)
    p1 = lab.host('h1').published[0]!
    p2 = lab.host('h2').published[0]!
    toH2 = `ether daddr ${lab.host('h2').mac}`
  })
  afterAll(() => labDown(name))

  it('mac is used, and status shows it with its round-trip time', async () => {
    const path = await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    expect(path).toMatchObject({ why: 'same L2 segment', mac: { state: 'up' }, tunnelMtu: 1_500 })
    expect(path.mac!.rttMicros).toBeGreaterThan(10)
    await served(lab, p1, 'h2')
    expect(await sh(lab, 'h1', 'dpr status')).toMatch(/path to h2 +mac, \d+\.\d\d ms \(same L2 segment\)/u)
  })

  it('MAC forwarding fails: a running upload switches to ipip, and back after the repair', async () => {
    const file = randomFile('slow', 6_000_000)
    const url = `http://${p1}/files/slow`
    const argv = ['curl', '-sS', '-m', '300', '--limit-rate', '600k', '-w', '%{http_code}', '-T', file, url]
    const running = lab.exec('client', argv, { timeoutMs: 310_000 })
    await eventually(
      'the upload',
      () => lab.peers('h1'),
      (peers) => peers.some(({ flows, self }) => !self && flows > 0),
    )
    const repair = await dropAtSwitch(lab, 'h1', `${toH2} ip daddr 10.1.0.96/27`)
    const path = await untilPath(lab, 'h1', 'h2', { mode: 'ipip', open: true })
    expect(path.why).toMatch(/^no probe reply over mac for \d+ s$/u)
    // The path closes in between if the tunnel's latest reply came too early.
    await eventually(
      'the log',
      () => logLines(lab, 'h1'),
      (lines) => lines.findLast(({ event }) => event === 'path')?.['way'] === 'ipip',
    )
    expect((await pathFrom(lab, 'h2', 'h1')).mode, 'the other direction is not to blame').toBe('mac')
    await served(lab, p1, 'h2')
    const { stdout, stderr } = await running
    expect([stdout, stderr]).toEqual(['201', ''])
    expect(sha256(serverFile(lab, 'h2', 'slow'))).toBe(sha256(readFileSync(file)))
    await repair()
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true, why: 'same L2 segment' })
  })

  it('all paths from h1 to h2 fail in one direction: h1 serves locally, and h2 still redirects', async () => {
    const repair = await dropAtSwitch(lab, 'h1', `${toH2} ip daddr 10.1.0.96/27`, `${toH2} ip protocol 4`)
    // The path already closes when mac is down, if ipip has not replied since. Its probes can time out later.
    const closed = { open: false, mac: { state: 'down' }, ipip: { state: 'down' } }
    await untilPasses(async () => expect(await pathFrom(lab, 'h1', 'h2')).toMatchObject(closed))
    await served(lab, p1, 'h1')
    await served(lab, p2, 'h1')
    expect(await pathFrom(lab, 'h2', 'h1')).toMatchObject({ mode: 'mac', open: true })
    const { stdout } = await lab.exec('h1', ['dpr', 'status'])
    expect(stdout).toMatch(
      /path to h2 +closed \(no probe reply over mac for \d+ s, no probe reply over ipip for \d+ s\)/u,
    )
    expect(stdout).toMatch(/warning +packets do not reach h2 from this node/u)
    expect((await lab.peers('h1')).map(({ status, eligible }) => [status, eligible])).toEqual([
      ['alive', true],
      ['alive', false],
    ])
    expect((await lab.exec('h1', ['dpr', 'peers'])).stdout).toMatch(/^h2 +unreachable /mu)
    await repair()
    await untilPath(lab, 'h1', 'h2', { mode: 'mac', open: true })
    await served(lab, p1, 'h2')
  })

  it('probes are counted separately, and never as drops', async () => {
    const { events } = await lab.status('h2')
    expect(events['pathProbesSent']).toBeGreaterThan(0)
    expect(events['pathAnswersReceived']).toBeGreaterThan(0)
    expect(await drops.since('h2')).toEqual([])
  })
})

describe('across a router', () => {
  const name = `pathr${process.pid}`
  let lab: Lab
  let p1: string
  let p2: string

  beforeAll(async () => {
    lab = await labUp({ name, segments: 2, hostsPerSegment: 1, policy: 'router', server: NGINX_SERVER })
    p1 = lab.host('h1').published[0]!
    p2 = lab.host('h2').published[0]!
  })
  afterAll(() => labDown(name))

  it('IP protocol 4 is filtered: the peer leaves the ring, and returns when the filter is removed', async () => {
    await served(lab, p1, 'h2')
    const repair = await dropAtRouter(lab, 'forward', 'ip protocol 4')
    await untilPath(lab, 'h1', 'h2', { open: false, mac: null })
    await untilPath(lab, 'h2', 'h1', { open: false, mac: null })
    expect((await lab.peers('h1')).map(({ status }) => status)).toEqual(['alive', 'alive'])
    await served(lab, p1, 'h1')
    expect((await lab.exec('h1', ['dpr', 'status'])).stdout).toMatch(
      /path to h2 +closed \(no probe reply over ipip for \d+ s\)/u,
    )
    await repair()
    await untilPath(lab, 'h1', 'h2', { mode: 'ipip', open: true, why: 'no shared L2 segment' })
    await served(lab, p1, 'h2')
  })

  it('an intermediate link with MTU 1400 is detected from ICMP, and an upload succeeds', async () => {
    expect((await pathFrom(lab, 'h1', 'h2')).tunnelMtu).toBe(1_500)
    await sh(lab, 'router', 'ip link set lan-b mtu 1400')
    const file = randomFile('icmp', 1_000_000)
    expect(await upload(lab, p1, file, 'icmp')).toBe('h2')
    expect(sha256(serverFile(lab, 'h2', 'icmp'))).toBe(sha256(readFileSync(file)))
    expect((await pathFrom(lab, 'h1', 'h2')).tunnelMtu).toBe(1_400)
    expect((await lab.status('h1')).events['pathTooBig']).toBeGreaterThan(0)
    await sh(lab, 'router', 'ip link set lan-b mtu 1500')
  })

  it('an intermediate link with MTU 1400 that sends no ICMP is detected by probes, and an upload succeeds', async () => {
    expect((await pathFrom(lab, 'h2', 'h1')).tunnelMtu).toBe(1_500)
    const repair = await dropAtRouter(lab, 'output', 'icmp type destination-unreachable')
    await sh(lab, 'router', 'ip link set lan-a mtu 1400')
    const file = randomFile('hole', 1_000_000)
    // A flow that begins while the smaller size is being found may stay here.
    await eventually(
      'who took the upload',
      () => upload(lab, p2, file, 'hole'),
      (host) => host === 'h1',
    )
    expect(sha256(serverFile(lab, 'h1', 'hole'))).toBe(sha256(readFileSync(file)))
    expect((await pathFrom(lab, 'h2', 'h1')).tunnelMtu).toBe(1_400)
    expect((await lab.status('h2')).events['pathTooBig']).toBe(0)
    expect((await lab.exec('h2', ['dpr', 'status'])).stdout).toMatch(/path to h1 +ipip, .*, MTU 1400/u)
    await repair()
    await sh(lab, 'router', 'ip link set lan-a mtu 1500')
  })
})
