/**
 * Rolling upgrade of a dual-stack cluster in which one node still runs an IPv4-only release. IPv4 must work throughout,
 * and IPv6 flows must go only to nodes that support IPv6.
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { isIPv4 } from 'node:net'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { recordLoad } from '../fault/load.ts'
import { olderDaemon } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { keptInStalls, untilBackends } from './backends.ts'
import { untilConverged, dprJson, SUPERVISED } from './hosts.ts'
import { countNames, NGINX_SERVER } from './nginx.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `older${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const directory = temporaryDirectory('older')
let lab: Lab

beforeAll(async () => {
  // h1 serves nothing itself, so everything at its VIPs is redirected.
  const shape = { segments: 3, hostsPerSegment: 1, daemons: false }
  lab = await labUp({
    name: NAME,
    ...shape,
    family: 'both',
    policy: 'router',
    gossipPreset: 'wan',
    server: NGINX_SERVER,
  })
  for (const host of ['h1', 'h2']) await lab.startDaemon(host)
})
afterAll(() => labDown(NAME))

it('a node of an older release gets IPv4 flows, and IPv6 flows only after its upgrade', async () => {
  const [published, published6] = [lab.host('h1').published[0]!, `[${lab.host('h1').published6[0]!}]`]
  const whoAnswers = async (address: string): Promise<string[]> =>
    Object.keys(await countNames(lab, address, 20)).toSorted()
  /** Waits until both peers answer: a member that has come back gets its first flows a moment after the others see it alive. */
  const allAnswer = (address: string): Promise<string[]> =>
    eventually(
      `who answers at ${address}`,
      () => whoAnswers(address),
      (names) => names.join() === 'h2,h3',
    )
  /** h1 may serve only the flows that it has counted as kept local during a stall. */
  const expectIpv6OnH2 = async (): Promise<void> => {
    const before = await keptInStalls(lab, 'h1')
    await untilBackends(lab, { address: lab.host('h1').published6[0]! }, ['h2'])
    const { h1 = 0, h2 = 0 } = await countNames(lab, published6, 20)
    expect(h1 + h2).toBe(20)
    expect(h1).toBeLessThanOrEqual((await keptInStalls(lab, 'h1')) - before)
  }
  const file = lab.paths('h3').config
  const today = readFileSync(file, 'utf8')
  const config = parse(today) as { published: string[]; publishedRanges: string[] }
  const ofIPv4 = (texts: string[]): string[] => texts.filter((text) => isIPv4(text.split('/')[0]!))

  const older = { ...config, published: ofIPv4(config.published), publishedRanges: ofIPv4(config.publishedRanges) }
  writeFileSync(file, stringify(older))
  await lab.startDaemon('h3', [...SUPERVISED, ...olderDaemon(join(directory, 'older'))])
  await untilConverged(lab, HOSTS)
  expect(await dprJson(lab, 'h1', 'status', '--wait')).toMatchObject({ settled: true, unverified: ['h3'] })
  const options = '--rate 20 --timeout-ms 10000 --duration-s 600'.split(' ')
  const load = recordLoad(lab, ['open', '--url', `http://${published}/`, ...options])
  onTestFinished(() => load.end())
  await allAnswer(published)
  await expectIpv6OnH2()

  // The program is upgraded first, on a host that still has no IPv6 at all; then its configuration.
  const turnIpv6 = (isOff: 0 | 1): Promise<unknown> =>
    lab.exec('h3', [
      'sysctl',
      '-qw',
      ...['all', 'lo', 'eth0'].map((name) => `net.ipv6.conf.${name}.disable_ipv6=${isOff}`),
    ])
  const restarted = async (): Promise<void> => {
    await lab.startDaemon('h3', SUPERVISED)
    await untilConverged(lab, HOSTS)
  }
  const route = (await lab.exec('h3', ['ip', '-6', 'route', 'show', 'default'])).stdout.trim()
  await lab.killDaemon('h3', 'SIGTERM')
  await turnIpv6(1)
  await restarted()
  await allAnswer(published)
  await expectIpv6OnH2()

  await lab.killDaemon('h3', 'SIGTERM')
  await turnIpv6(0)
  await lab.exec('h3', ['sh', '-c', `ip -6 route add ${route}`])
  writeFileSync(file, today)
  await restarted()
  await allAnswer(published6)
  const answered = (): number => load.seconds.reduce((sum, second) => sum + second.answered, 0)
  await eventually('responses', answered, (count) => count > 100)
  await load.end()
  expect(load.failures).toEqual([])
})
