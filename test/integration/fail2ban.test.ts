/** Debian's fail2ban with the shipped action on a two-node cluster, through a restart of fail2ban and a drain. */
import { once } from 'node:events'
import { appendFileSync, cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { DebianPrograms } from '../../lab/debian-programs.ts'
import type { Lab } from '../../lab/lab.ts'
import { CLIENT_ADDRESS, CLIENT_ADDRESS_IPV6, urlOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import type { BansJson } from '../../node/base/schema/ban-api.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { metric, sh, untilStatus } from './hosts.ts'

const NAME = `jail${process.pid}`
const DEBIAN = new DebianPrograms('fail2ban-trixie', 'fail2ban')
const ACTION = join(import.meta.dirname, '../../examples/fail2ban/dpr.conf')
const SUBNET = '2001:db8:0:9::/64'
/** Two other addresses in the /64 of the lab's client. */
const [ONE, TWO] = ['2001:db8:0:9::a1', '2001:db8:0:9::a2']
const LIFTED = '203.0.113.7'

const directory = temporaryDirectory('fail2ban')
const file = (name: string): string => join(directory, name)
let lab: Lab
let stop = async (): Promise<unknown> => undefined

beforeAll(async () => {
  DEBIAN.fetch()
  cpSync(join(DEBIAN.root, 'etc/fail2ban'), directory, { recursive: true })
  rmSync(file('jail.d'), { recursive: true })
  cpSync(ACTION, file('action.d/dpr.conf'))
  const paths = { logtarget: 'log', socket: 'socket', pidfile: 'pid', dbfile: 'database' }
  const settings = Object.entries(paths).map(([key, name]) => `${key} = ${file(name)}\n`)
  writeFileSync(file('fail2ban.local'), `[DEFAULT]\nallowipv6 = yes\n${settings.join('')}`)
  const jail = `enabled = true\nbanaction = dpr\nbantime = 1d\nmaxretry = 1\nbackend = polling\nusedns = no\nignoreself = false`
  writeFileSync(file('jail.local'), `[web]\n${jail}\nlogpath = ${file('web.log')}\n`)
  writeFileSync(
    file('filter.d/web.conf'),
    '[Definition]\nfailregex = wrong password from <ADDR>$\ndatepattern = {^LN-BEG}EPOCH\n',
  )
  writeFileSync(file('web.log'), '')
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, family: 'both' })
  await start()
})
afterAll(async () => {
  await stop()
  await labDown(NAME)
})

function fail2ban(program: 'server' | 'client', ...args: string[]): string[] {
  const python = DEBIAN.command('usr/bin/python3', [join(DEBIAN.root, `usr/bin/fail2ban-${program}`), '-c', directory])
  const path = join(DEBIAN.root, 'usr/lib/python3/dist-packages')
  return ['env', `PYTHONHOME=${join(DEBIAN.root, 'usr')}`, `PYTHONPATH=${path}`, ...python, ...args]
}

async function client(...args: string[]): Promise<string> {
  return (await lab.exec('h1', fail2ban('client', ...args), { timeoutMs: 300_000 })).stdout
}

/** Starts fail2ban on h1. */
async function start(): Promise<void> {
  const server = lab.spawn('h1', fail2ban('server', '-f', 'start'), 'ignore')
  const exited = once(server, 'exit')
  stop = () => {
    server.kill()
    return exited
  }
  await eventually(
    'the jail',
    () => client('status', 'web'),
    (text) => text.includes('Currently banned'),
  )
}

function guessFrom(...addresses: string[]): void {
  for (const address of addresses)
    appendFileSync(file('web.log'), `${Math.floor(Date.now() / 1_000)} wrong password from ${address}\n`)
}

/** Waits until h2, which runs no fail2ban, has exactly these bans. */
async function untilBanned(...blocks: string[]): Promise<void> {
  const look = async () =>
    (await controlGet<BansJson>(lab.paths('h2').socket, '/v1/bans')).bans.map(({ block }) => block)
  await eventually(`bans of ${blocks.join()}`, look, (found) => found.toSorted().join() === blocks.toSorted().join())
}

/** Connects until the entry node either drops a SYN as banned or serves a request, as expected. */
async function untilClientIs(expected: 'banned' | 'served', vip: string, entry: string): Promise<void> {
  const drops = () => metric(lab, entry, 'dpr_packets_dropped_total{reason="banned"}')
  const before = await drops()
  const look = async () => {
    if ((await lab.exec('client', ['curl', '-sf', '--connect-timeout', '1', urlOf(vip)])).code === 0) return 'served'
    return (await drops()) > before ? 'banned' : 'lost'
  }
  await eventually(`the client at ${vip}`, look, (outcome) => outcome === expected)
}

it('bans survive a restart of fail2ban and a drain unchanged, and fail2ban can still lift them', async () => {
  const { published, published6 } = lab.host('h1')
  const [vip, vip6] = [published[0]!, published6[0]!]
  const banned = [`${CLIENT_ADDRESS}/32`, `${ONE}/128`, `${TWO}/128`, SUBNET]
  guessFrom(CLIENT_ADDRESS, ONE, TWO, LIFTED)
  await untilBanned(...banned, `${LIFTED}/32`)
  await untilClientIs('banned', vip, 'h1')
  expect(CLIENT_ADDRESS_IPV6).toMatch(/^2001:db8:0:9::/u)
  await untilClientIs('banned', vip6, 'h1')
  await sh(lab, 'h1', `dpr unban ${LIFTED}`)

  // Every ban, extension and unban is an event.
  const changes = async () => (await lab.exec('h1', ['dpr', 'events', '--json'])).stdout.match(/"(un)?banned [^"]+"/gu)
  const before = await changes()
  await stop()
  await start()
  // fail2ban runs a jail's actions in order, so this ban follows the restored ones.
  guessFrom('203.0.113.8')
  await untilBanned(...banned, '203.0.113.8/32')
  expect(readFileSync(file('log'), 'utf8').match(/Restore Ban/gu)).toHaveLength(4)
  expect(await changes()).toEqual([...before!, expect.stringContaining('banned 203.0.113.8/32')])

  await sh(lab, 'h1', 'dpr node drain')
  await untilStatus(lab, 'h2', ({ announces }) => [vip, vip6].every((one) => announces.includes(one)))
  await untilClientIs('banned', vip, 'h2')
  await client('unban', CLIENT_ADDRESS, '203.0.113.8', TWO)
  await untilBanned(`${ONE}/128`, SUBNET)
  await untilClientIs('served', vip, 'h2')
  await untilClientIs('banned', vip6, 'h2')
  await client('unban', ONE)
  await untilBanned()
  await untilClientIs('served', vip6, 'h2')
  expect(readFileSync(file('log'), 'utf8')).not.toContain('ERROR')
})

it("a client in the nodes' own /64 is banned alone", async () => {
  const neighbor = lab.host('h1').published6[0]!.replace(/[^:]+$/u, 'bad')
  guessFrom(neighbor)
  await untilBanned(`${neighbor}/128`)
})
