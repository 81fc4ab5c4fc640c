/**
 * Services without a written check whose server is not listening, on one VIP or on any. The servers on the three nodes
 * bind a separate socket to each VIP. Clients must see no errors.
 */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { eventually, FailedConnection } from '../patience.ts'
import { expectBackends } from './backends.ts'

const NAME = `listen${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const ADDRESSES = ['10.1.0.101', '10.1.0.102', '10.1.0.103']
const [P1, P2, P3] = ADDRESSES as [string, string, string]
const SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: 7 },
]
/** Sends one datagram from each of 30 new UDP clients, and prints the replies. Fails if one is missing. */
const UDP_CLIENTS = `
const request = async () => {
  const socket = require('node:dgram').createSocket('udp4')
  socket.send('?', 7, process.argv[1])
  const [reply] = await require('node:events').once(socket, 'message', { signal: AbortSignal.timeout(30_000) })
  socket.close()
  return reply
}
Promise.all(Array.from({ length: 30 }, request)).then((replies) => console.log(replies.join(' ')))`
let lab: Lab

beforeAll(async () => {
  const mine = { services: SERVICES, policy: { name: 'ring', slowStartMs: 0 } }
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

async function udpReplies(address: string): Promise<string[]> {
  const argv = [process.execPath, '-e', UDP_CLIENTS, address]
  const { code, stdout, stderr } = await lab.exec('client', argv, { timeoutMs: 120_000 })
  if (code !== 0) throw new FailedConnection(`datagrams to ${address}: ${stderr}`)
  return stdout.trim().split(' ')
}

function onlyAnswer(protocol: 'tcp' | 'udp', address: string, hosts: string): Promise<void> {
  return protocol === 'tcp'
    ? expectBackends(lab, { address }, hosts.split(' '))
    : expectBackends(lab, { address, protocol, port: 7 }, hosts.split(' '), () => udpReplies(address))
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
})
