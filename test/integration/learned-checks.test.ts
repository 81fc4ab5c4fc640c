/** The web check of `dpr init` with real nginx in node-IP mode: a changed response, a deploy and `dpr health accept`. */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { uniqueName } from '../lab/labs.ts'
import { eventually } from '../patience.ts'
import { untilConverged } from './hosts.ts'
import { nginxCommand } from './matrix/servers.ts'
import { startProcess } from './matrix/site.ts'
import { countNames } from './nginx.ts'

const HOSTS = ['h1', 'h2']
const name = uniqueName()
let lab: Lab

/** While this file exists, the host's nginx returns the status. 444 closes the connection. */
const switchOf = (host: string, status: number) => join(lab.paths(host).work, `return-${status}`)
const dpr = (host: string, ...args: string[]) => lab.exec(host, ['dpr', ...args], { timeoutMs: 300_000 })
const deploy = (host: string, ...flags: string[]) =>
  dpr(host, 'node', 'deploy', ...flags, '--', 'touch', switchOf(host, 401))

async function untilChecks(host: string, wanted: string): Promise<void> {
  const read = async () => (await lab.status(host)).checks.map(({ health, normal }) => `${health}, ${normal}`)
  await eventually(`checks of ${host}`, read, (all) => all.length > 0 && all.every((one) => one === wanted))
}

beforeAll(async () => {
  lab = await labUp({ name, network: 'provider', segments: 1, hostsPerSegment: 2, servers: false })
  for (const host of HOSTS) {
    const switches = [401, 444].map((status) => `if (-f ${switchOf(host, status)}) { return ${status}; }`).join(' ')
    const site = `server { listen 80; ${switches} return 200 "${host}\\n"; }`
    startProcess(lab, host, nginxCommand(lab.paths(host).work, 'nginx', [site]))
  }
  for (const host of HOSTS) await untilChecks(host, 'healthy, status 200')
})
afterAll(() => labDown(name))

it('a server that closes connections gets no clients', async () => {
  writeFileSync(switchOf('h2', 444), '')
  await untilChecks('h2', 'failing, status 200')
  await untilConverged(lab, HOSTS)
  expect(await countNames(lab, lab.host('h2').published[0]!, 10)).toEqual({ h1: 10 })
  rmSync(switchOf('h2', 444))
  await untilChecks('h2', 'healthy, status 200')
  await untilConverged(lab, HOSTS)
})

it('a deploy that adds a password stops at the first node, until another node accepts it', async () => {
  const stopped = await deploy('h1', '--health-timeout', '5s')
  expect(stopped.code).toBe(101)
  expect(stopped.stderr).toContain(
    'status 401 instead of status 200); if that is intended, run dpr health accept tcp/80',
  )
  expect((await dpr('h2', 'health', 'accept')).stdout).toBe('tcp/80: accepted status 401 (seen on h1)\n')
  expect(JSON.parse((await dpr('h1', 'health', 'accept', '--json')).stdout)).toMatchObject({ accepted: [] })
  expect(await Promise.all(HOSTS.map((host) => deploy(host)))).toMatchObject([{ code: 0 }, { code: 0 }])
  for (const host of HOSTS) await untilChecks(host, 'healthy, status 401')
})
