/**
 * Daemons with two TUN workers each. Clients are split between the workers, with no other visible effect. The lab has
 * two segments, so both forwarding modes are used.
 */
import { randomBytes } from 'node:crypto'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { settledStatus } from './hosts.ts'
import { BODY_BYTES, GETS, NGINX_SERVER, serverFile, sha256 } from './nginx.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `wrk${process.pid}`
const HOSTS = ['h1', 'h2', 'h3', 'h4']
const WORKERS = 2
/** Addresses of clients: all of them are one worker's, by chance, once in 2^23 runs. */
const CLIENTS = Array.from({ length: 24 }, (_, i) => `10.9.0.${100 + i}`)
const GETS_EACH = 5
const UPLOADS = 6

const directory = temporaryDirectory('workers')
const body = randomBytes(BODY_BYTES)
const bodyPath = join(directory, 'up')
let lab: Lab
let p1: string

beforeAll(async () => {
  writeFileSync(bodyPath, body)
  const datapath = { workers: WORKERS }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { datapath, policy: { name: 'local' } }]))
  overrides['h1'] = { datapath, policy: { name: 'ring', slowStartMs: 0 } } as never
  lab = await labUp({ name: NAME, server: NGINX_SERVER, overrides })
  p1 = lab.host('h1').published[0]!
  const add = CLIENTS.map((client) => `ip address add ${client}/24 dev eth0`).join(' && ')
  expect((await lab.exec('client', ['sh', '-c', add])).stderr).toBe('')
})
afterAll(() => labDown(NAME))

it('status shows the number of workers, and each is a thread of the daemon', async () => {
  for (const host of HOSTS) {
    const { workers, pid } = await lab.status(host)
    expect(workers).toEqual({ count: WORKERS })
    const threads = readdirSync(`/proc/${pid}/task`)
    const names = threads.map((thread) => readFileSync(`/proc/${pid}/task/${thread}/comm`, 'utf8').trim())
    expect(names.filter((name) => name.startsWith('dpr-tun')).toSorted()).toEqual(['dpr-tun', 'dpr-tun-1'])
  }
})

it('new connections from all clients follow the ring, and each is counted once', () =>
  repeatAfterStall(lab, async () => {
    const before = await Promise.all(HOSTS.map((host) => settledStatus(lab, host)))
    const urls = `http://${p1}/ `.repeat(GETS_EACH)
    const gets = CLIENTS.map((client) => `${GETS.join(' ')} --fail-early --interface ${client} ${urls} || exit 1`)
    const { code, stdout, stderr } = await lab.exec('client', ['sh', '-c', gets.join('\n')], { timeoutMs: 120_000 })
    expect([code, stderr]).toEqual([0, ''])
    const names = stdout.trim().split('\n')
    const count = CLIENTS.length * GETS_EACH
    expect(names).toHaveLength(count)
    const served = HOSTS.map((host) => names.filter((name) => name === host).length)
    const after = await Promise.all(HOSTS.map((host) => settledStatus(lab, host)))
    const grown = (i: number, what: 'local' | 'redirected' | 'received'): number =>
      after[i]!.counters[what] - before[i]!.counters[what]
    expect([grown(0, 'local'), grown(0, 'redirected')]).toEqual([served[0], count - served[0]!])
    for (const i of [1, 2, 3]) expect([grown(i, 'received'), HOSTS[i]]).toEqual([served[i], HOSTS[i]])
    // Each worker goes round by itself, and a new ring in between may start one off at either end.
    const slack = WORKERS * (1 + 2 * (after[0]!.snapshotVersion - before[0]!.snapshotVersion))
    unlessStalled(() => {
      for (const share of served) expect(Math.abs(share - count / HOSTS.length)).toBeLessThanOrEqual(slack)
    })
  }))

it('uploads arrive intact through both workers', async () => {
  for (const [i, client] of CLIENTS.slice(0, UPLOADS).entries()) {
    const url = `http://${p1}/files/up${i}`
    const argv = ['curl', '-sS', '-m', '60', '--interface', client, '-w', '%{stderr}%{http_code} %header{x-dpr-host}']
    const { stderr } = await lab.exec('client', [...argv, '-T', bodyPath, url], { timeoutMs: 70_000 })
    const [status, host] = stderr.trim().split(' ')
    expect([status, HOSTS.includes(host!)]).toEqual(['201', true])
    expect(sha256(serverFile(lab, host!, `up${i}`))).toBe(sha256(body))
  }
})

it('paths are probed and flow entries track kernel sockets, with one lead worker and one flow list', async () => {
  const paths = async () => (await lab.status('h1')).paths.map(({ name, mode, open }) => `${name} ${mode} ${open}`)
  const wanted = ['h2 mac true', 'h3 ipip true', 'h4 ipip true']
  await eventually('paths', paths, (all) => wanted.every((path) => all.includes(path)))
  // No probe may be refused: only those of members that are not known yet are.
  const figures = async () => (await lab.status('h1')).events
  const before = await figures()
  await eventually('answers', figures, (now) => now['pathAnswersReceived']! >= before['pathAnswersReceived']! + 5)
  const after = await figures()
  expect([after['pathProbesRefused']! - before['pathProbesRefused']!, after['localElsewhere']]).toEqual([0, 0])
  await eventually(
    'active flows when all clients have gone',
    async () => Promise.all(HOSTS.map(async (host) => (await lab.status(host)).activeFlows)),
    (active) => active.every((flows) => flows === 0),
  )
})
