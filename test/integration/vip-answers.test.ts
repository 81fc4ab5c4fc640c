/** With the eBPF datapath, each ARP request and neighbor solicitation for a VIP gets one answer while daemons fail. */
import type { ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, beforeEach, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { answerFrom, sh, untilConverged } from './hosts.ts'

const NAME = `answers${process.pid}`
const HOSTS = ['h1', 'h2']
const FAMILIES = ['4', '6']
let lab: Lab
let asker: ChildProcess
let vips: string[]
let round = 0
/** The hosts that have answered, by round and family. */
const answers = new Map<string, string[]>()

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, family: 'both', datapath: 'bpf' })
  const { published, published6 } = lab.host('h1')
  vips = [published[0]!, published6[0]!]
  const macOf = async (node: string, name: string) => (await sh(lab, node, `cat /sys/class/net/${name}/address`)).trim()
  const hosts = new Map<string | undefined, string>()
  for (const host of HOSTS) hosts.set(await macOf(host, 'eth0'), host)
  const name = / dev (\S+)/u.exec(await sh(lab, 'router', `ip route get ${vips[0]}`))![1]!
  const main = join(import.meta.dirname, 'vip-asker-main.ts')
  asker = lab.spawn('router', [process.execPath, main, name, await macOf('router', name), ...vips])
  createInterface({ input: asker.stdout! }).on('line', (line) => {
    const [number, family, mac] = line.split(' ')
    if (family === undefined) round = Number(number)
    else answers.getOrInsert(`${number} ${family}`, []).push(hosts.get(mac)!)
  })
})
afterAll(async () => {
  asker.kill()
  await labDown(NAME)
})

const answerersOf = (number: number, family: string): string =>
  answers.get(`${number} ${family}`)?.toSorted().join('+') ?? 'none'

async function untilAnswering(host: string): Promise<void> {
  const since = round
  const isAnswering = () => round > since + 2 && FAMILIES.every((family) => answerersOf(round - 2, family) === host)
  await eventually(`${host} answers`, isAnswering, Boolean)
}

/** @returns for each family, who has answered the requests in the meantime, such as `h1 none h2`, without repetitions */
async function answersDuring(work: () => Promise<unknown>): Promise<string[]> {
  const first = round + 1
  await work()
  const last = round
  await eventually('the last answers are in', () => round > last + 10, Boolean)
  return FAMILIES.map((family) => {
    const all = Array.from({ length: last - first + 1 }, (_, i) => answerersOf(first + i, family))
    // One request may cross the new owner's first announcement.
    const rest = all.filter((one, i) => !(one === 'h1+h2' && all[i - 1] === 'h1' && all[i + 1] === 'h2'))
    return rest.filter((one, i) => one !== rest[i - 1]).join(' ')
  })
}

async function expectServedWithoutCache(): Promise<void> {
  await sh(lab, 'router', vips.map((vip) => `ip neigh flush to ${vip}`).join('\n'))
  for (const address of [vips[0]!, `[${vips[1]}]`]) expect(await answerFrom(lab, address, 60)).toBeOneOf(HOSTS)
}

beforeEach(async () => {
  for (const host of HOSTS) if (!lab.daemonRunning(host)) await lab.startDaemon(host)
  await untilConverged(lab, HOSTS)
  await untilAnswering('h1')
})

it('the owner answers through a short stall, and while its daemon recovers', async () => {
  const seen = await answersDuring(async () => {
    await lab.killDaemon('h1', 'SIGSTOP')
    await sleep(1_500)
    await lab.killDaemon('h1', 'SIGCONT')
    await untilConverged(lab, HOSTS)
  })
  expect(seen).toEqual(['h1', 'h1'])
})

it('an owner whose daemon hangs answers until a peer has taken over', async () => {
  const seen = await answersDuring(async () => {
    await lab.killDaemon('h1', 'SIGSTOP')
    await expectServedWithoutCache()
    await untilAnswering('h2')
    await expectServedWithoutCache()
  })
  await lab.killDaemon('h1', 'SIGCONT')
  expect(seen).toEqual(['h1 h2', 'h1 h2'])
})

it('the owner answers through a crash of all daemons and a late restart', async () => {
  const seen = await answersDuring(async () => {
    for (const host of ['h2', 'h1']) await lab.killDaemon(host)
    await sleep(5_000)
    await expectServedWithoutCache()
    await lab.startDaemon('h1')
    await eventually(
      'h1 claims',
      async () => (await lab.status('h1').catch(() => undefined))?.announces.length,
      Boolean,
    )
  })
  expect(seen).toEqual(['h1', 'h1'])
})

it('a host without a daemon stays silent when its link returns after a failover', async () => {
  await lab.killHost('h1')
  await lab.killDaemon('h1')
  await untilAnswering('h2')
  await sleep(5_000)
  const seen = await answersDuring(async () => {
    await lab.restoreHost('h1')
    await sleep(2_000)
  })
  expect(seen).toEqual(['h2', 'h2'])
})
