/**
 * Services without a health check whose server is not listening, on one VIP or on any. The servers on the three nodes
 * bind a separate socket to each VIP. Clients must see no errors.
 */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { olderDaemon } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { agreed, SUPERVISED } from './hosts.ts'
import { GETS } from './nginx.ts'
import { repeatAfterStall, unlessStalled } from './repeat-after-stall.ts'

const NAME = `listen${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const ADDRESSES = ['10.1.0.101', '10.1.0.102', '10.1.0.103']
const [P1, P2, P3] = ADDRESSES as [string, string, string]
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 7 },
]
/** New clients of UDP, each of which asks three times: who answered, or `nobody`. */
const ASK = `
const ask = async () => {
  const socket = require('node:dgram').createSocket('udp4')
  const answer = new Promise((resolve) => socket.on('message', (bytes) => resolve(String(bytes))))
  let said
  for (let i = 0; i < 3 && !said; i++) {
    socket.send('?', 7, process.argv[1])
    said = await Promise.race([answer, new Promise((resolve) => setTimeout(resolve, 700))])
  }
  socket.close()
  return said ?? 'nobody'
}
Promise.all(Array.from({ length: 30 }, ask)).then((said) => console.log(said.join(' ')))`
let lab: Lab

beforeAll(async () => {
  const mine = { services: SERVICES, policy: { name: 'ring' } }
  lab = await labUp({
    name: NAME,
    segments: 1,
    hostsPerSegment: 3,
    server: `export DPR_TEST_ADDRESSES='${ADDRESSES.join(' ')}'; exec ${process.execPath} ${join(import.meta.dirname, 'per-address-server-main.ts')}`,
    overrides: Object.fromEntries(HOSTS.map((host) => [host, mine])),
  })
})
afterAll(() => labDown(NAME))
afterEach(() => {
  for (const protocol of ['tcp', 'udp'] as const) rmSync(fileOf(protocol), { force: true })
})

const fileOf = (protocol: 'tcp' | 'udp'): string => join(lab.paths('h2').work, protocol)

/** From now on the server of h2 has these addresses alone; returns when its daemon has noticed. */
async function serveAt(protocol: 'tcp' | 'udp', addresses: readonly string[]): Promise<void> {
  writeFileSync(fileOf(protocol), addresses.join('\n'))
  const service = protocol === 'tcp' ? 'tcp/80' : 'udp/7'
  const isNoticed = (text: string): boolean =>
    new RegExp(`${service}.* gets no new connections on this node`, 'u').test(text)
  await eventually(`h2 warns of ${service}`, warnings, isNoticed)
}

/** Who answers new clients of an address; `failed` and `nobody` are who did not. */
async function whoAnswers(protocol: 'tcp' | 'udp', address: string): Promise<string> {
  const urls = Array.from({ length: 30 }, () => `http://${address}/`)
  const argv =
    protocol === 'tcp' ? [...GETS, '-w', '%{onerror}failed\n', ...urls] : [process.execPath, '-e', ASK, address]
  const { stdout } = await lab.exec('client', argv, { timeoutMs: 60_000 })
  return [...new Set(stdout.trim().split(/\s+/u))].toSorted().join(' ')
}

/** At first clients may still find what was before; a moment later none may. */
async function onlyAnswer(protocol: 'tcp' | 'udp', address: string, hosts: string): Promise<void> {
  const look = (): Promise<string> => whoAnswers(protocol, address)
  await repeatAfterStall(lab, async () => {
    await eventually(`answers at ${address}`, look, (said) => said === hosts)
    const names = await look()
    expect(names).not.toMatch(/failed|nobody/u)
    unlessStalled(() => expect(names).toBe(hosts))
  })
}

const warnings = async (): Promise<string> => (await lab.status('h2')).warnings.join('\n')

describe('a node whose server', () => {
  it('does not listen on one VIP gets no clients for that VIP, and its normal share for the others', async () => {
    for (const address of ADDRESSES) await onlyAnswer('tcp', address, 'h1 h2 h3')
    await serveAt('tcp', [P1, P2])
    await onlyAnswer('tcp', P3, 'h1 h3')
    await onlyAnswer('tcp', P1, 'h1 h2 h3')
    await onlyAnswer('tcp', P2, 'h1 h2 h3')
    expect(await warnings()).toMatch(/tcp\/80 at 10\.1\.0\.103 gets no new connections on this node.*0\.0\.0\.0/u)
    rmSync(fileOf('tcp'))
    await onlyAnswer('tcp', P3, 'h1 h2 h3')
    expect(await warnings()).not.toContain('tcp/80')
  })

  it.each(['tcp', 'udp'] as const)('has exited gets no new %s clients until the server is back', async (protocol) => {
    await onlyAnswer(protocol, P2, 'h1 h2 h3')
    await serveAt(protocol, [])
    // Its own address as well.
    await onlyAnswer(protocol, P2, 'h1 h3')
    await onlyAnswer(protocol, P1, 'h1 h3')
    expect(await warnings()).toContain('nothing is listening on this port')
    rmSync(fileOf(protocol))
    await onlyAnswer(protocol, P1, 'h1 h2 h3')
  })

  it('does not listen on one VIP gets no clients for that VIP from a node of an older release either', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'dpr-older-'))
    onTestFinished(() => rmSync(directory, { recursive: true, force: true }))
    await lab.killDaemon('h3', 'SIGTERM')
    await lab.startDaemon('h3', [...SUPERVISED, ...olderDaemon(join(directory, 'older'))])
    await agreed(lab, HOSTS)
    await onlyAnswer('tcp', P3, 'h1 h2 h3')
    await serveAt('tcp', [P1, P2])
    await onlyAnswer('tcp', P3, 'h1 h3')
    await onlyAnswer('tcp', P1, 'h1 h2 h3')
  })
})
