/**
 * VIP failover and failback. An observer on the wire checks which node answers ARP for the VIP. All tests share one
 * cluster in real namespaces. They check only the outcome; the fault suite measures the timing.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { Observer } from './wire/observer.ts'
import { overlapsOf } from './wire/verdicts.ts'
import { eventually } from '../patience.ts'

const name = `take${process.pid}`
const WITHIN_MS = 20_000
/** Time for which two announcers may be seen after hosts have found each other again. */
const REUNITED_MS = 3_000

let lab: Lab
let witness: Observer
let address: string
const macs = new Map<string, string>()

beforeAll(async () => {
  lab = await labUp({ name })
  const here = lab.hosts.filter(({ segment }) => segment === lab.host('h1').segment)
  address = lab.host('h1').published[0]!
  for (const { name: host } of here) {
    const { stdout } = await lab.exec(host, ['cat', '/sys/class/net/eth0/address'])
    macs.set(stdout.trim(), host)
  }
  witness = await Observer.start(lab, [{ name: 'br-a', addresses: here.flatMap(({ published }) => [...published]) }])
})
afterAll(async () => {
  await witness.end()
  await labDown(name)
})

/** Host that answered for h1's address last, and the time of its answer. */
function answering(): { host: string | undefined; atMs: number } {
  const last = witness.answers.findLast((answer) => answer.address === address)
  return { host: macs.get(last?.mac ?? ''), atMs: last?.atMs ?? 0 }
}

/** Waits until one of the right hosts answers for h1's address, as seen after `sinceMs`. @returns that host */
async function untilAnswered(sinceMs: number, isRight: (host: string) => boolean): Promise<string> {
  await eventually(
    'somebody answers ARP',
    async () => {
      const { host, atMs } = answering()
      return host !== undefined && atMs > sinceMs && isRight(host)
    },
    Boolean,
    { withinMs: WITHIN_MS },
  )
  return answering().host!
}

async function why(host: string): Promise<string | undefined> {
  const { addresses } = await lab.status(host)
  return addresses.find((one) => one.address === address)?.why
}

/** Waits until every host announces its own address, as everybody sees it. */
async function untilHome(): Promise<void> {
  await eventually(
    'all are home',
    async () => {
      const states = await Promise.all(lab.hosts.map(({ name: host }) => lab.status(host)))
      return states.every(({ addresses }) =>
        addresses.every(({ announcer: vipOwner, homes }) => homes.length === 1 && homes[0] === vipOwner),
      )
    },
    Boolean,
    { withinMs: WITHIN_MS },
  )
}

describe.each([
  { what: 'its daemon is killed and not restarted', cut: () => lab.killDaemon('h1', 'SIGKILL') },
  { what: 'its switch port goes down', cut: () => lab.killHost('h1') },
])('$what', ({ cut }) => {
  const isDaemon = (): boolean => !lab.daemonRunning('h1')

  it('the VIP fails over to a node on the same segment, and fails back when the preferred owner returns', async () => {
    await untilHome()
    const cutMs = Date.now()
    await cut()
    const heir = await untilAnswered(cutMs, (host) => host !== 'h1')
    expect(lab.host(heir).segment).toBe(lab.host('h1').segment)
    expect(await why(heir)).toBe('failover from h1, which is dead')

    const backMs = Date.now()
    if (isDaemon()) await lab.startDaemon('h1')
    else await lab.restoreHost('h1')
    await untilAnswered(backMs, (host) => host === 'h1')
    await untilHome()
    expect(await why('h1')).toBe(`failback from ${heir} to the preferred owner`)

    const overlaps = overlapsOf(witness.answers.filter(({ askedMs }) => askedMs > cutMs))
    expect(
      overlaps.filter(({ fromMs }) => fromMs < backMs),
      'before the home was back',
    ).toEqual([])
    expect(
      overlaps.filter(({ fromMs, toMs }) => toMs - Math.max(fromMs, backMs) > REUNITED_MS),
      'and after it',
    ).toEqual([])
  })
})
