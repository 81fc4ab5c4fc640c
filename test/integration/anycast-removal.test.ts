/** Removes a VIP from `anycast` on one node at a time, first by reload and then by restart. */
import { readFileSync, writeFileSync } from 'node:fs'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { parse, stringify } from 'yaml'
import type { Lab } from '../../lab/lab.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { untilNextHops } from './routers.ts'

const NAME = `anygone${process.pid}`
const HOSTS = ['h1', 'h2']
const SUPERVISED = ['env', 'DPR_SUPERVISED=1']
let lab: Lab
let address: string

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, arrivals: 'anycast', family: '4', daemons: false })
  address = anycastOf(lab.spec)[0]!
  for (const host of HOSTS) await lab.startDaemon(host, SUPERVISED)
})
afterAll(async () => await labDown(NAME))

function setAnycast(host: string, anycast: readonly string[]): void {
  const file = lab.paths(host).config
  writeFileSync(file, stringify({ ...(parse(readFileSync(file, 'utf8')) as object), anycast }))
}

const reload = (host: string): Promise<unknown> => lab.exec(host, ['dpr', 'node', 'reload'])

/** Waits until every host says that these announce the address; undefined: that there is no such address. */
async function untilSaid(anycast: readonly string[] | undefined): Promise<void> {
  const said = (): Promise<unknown[]> =>
    Promise.all(
      HOSTS.map(async (host) => {
        const found = (await lab.status(host)).addresses.find((one) => one.address === address)
        return found && { homes: found.homes, anycast: found.anycast }
      }),
    )
  const right = JSON.stringify(HOSTS.map(() => anycast && { homes: anycast, anycast }))
  await eventually('what hosts say', said, (all) => JSON.stringify(all) === right)
}

async function untilNowhere(): Promise<void> {
  const text = async (): Promise<string> => {
    const all = await Promise.all(HOSTS.map((host) => lab.exec(host, ['sh', '-c', 'ip address; ip route; ip link'])))
    return all.map(({ stdout }) => stdout).join('')
  }
  const isGone = (found: string): boolean => !found.includes(address) && !found.includes('dpranycast0')
  await eventually('nothing is left of the address', text, isGone)
}

it('by reload: clients move to other nodes, and the last node keeps the VIP until its connections close', async () => {
  await untilNextHops(lab, 2)
  const client = new SteadyClient(lab, [address], { counts: { echo: 100 }, intervalMs: 500 }, 1)
  onTestFinished(() => client.end(200))
  await client.untilOpen()
  setAnycast('h1', [])
  await reload('h1')
  await untilNextHops(lab, 1)
  await untilSaid(['h2'])
  await client.untilMoving()

  setAnycast('h2', [])
  await reload('h2')
  await client.untilMoving()
  expect([...client.ended.values()]).toEqual([])
  await client.end()
  await untilNextHops(lab, 0)
  await untilSaid(undefined)
  await untilNowhere()
})

it('by restart: clients move to other nodes, and the last node removes the VIP', async () => {
  const restart = async (host: string, anycast: readonly string[]): Promise<void> => {
    setAnycast(host, anycast)
    await lab.killDaemon(host, 'SIGTERM')
    await lab.startDaemon(host, SUPERVISED)
  }
  for (const host of HOSTS) setAnycast(host, [address])
  for (const host of HOSTS) await reload(host)
  await untilSaid(HOSTS)
  await untilNextHops(lab, 2)
  await restart('h1', [])
  await untilNextHops(lab, 1)
  await untilSaid(['h2'])
  await restart('h2', [])
  await untilNextHops(lab, 0)
  await untilSaid(undefined)
  await untilNowhere()
})
