/**
 * Packets of local flows bypass the TUN datapath. The cluster has three nodes: h1 balances across all nodes, h2 and h3
 * serve everything locally, and h3 has the bypass disabled.
 */
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilConverged, answerFrom, serversAnswer, startedNode, type TestDaemon } from './hosts.ts'
import { eventually } from '../patience.ts'

const NAME = `bypass${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const CLIENT_PORT = 25_001
const CONNECTIONS = 30
const GETS = 5

let lab: Lab
const daemons = new Map<string, TestDaemon>()

beforeAll(async () => {
  const overrides = {
    h1: { policy: { name: 'ring', slowStartMs: 0 } },
    h2: { policy: { name: 'local' } },
    h3: { policy: { name: 'local' }, datapath: { bypass: false } },
  }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 3, daemons: false, datapath: 'tun', overrides })
  await serversAnswer(lab)
  await Promise.all(HOSTS.map(async (host) => daemons.set(host, await startedNode(lab, host))))
  await untilConverged(lab, HOSTS)
  const p1 = lab.host('h1').published[0]!
  const seen = new Set<string>()
  await eventually(
    'all hosts serve what reaches h1',
    async () => seen.add((await answerFrom(lab, p1)) ?? ''),
    () => HOSTS.every((host) => seen.has(host)),
  )
})
afterAll(async () => {
  for (const daemon of daemons.values()) daemon.kill('SIGKILL')
  await labDown(NAME)
})

/** Program of the client: connections one after another from the same port, each with several requests, ended by a RST. */
const SAME_PORT = `
const { connect } = require('net')
const [address, port, connections, gets] = process.argv.slice(1)
const hosts = []
function next() {
  if (hosts.length === Number(connections)) return console.log(JSON.stringify(hosts))
  let left = Number(gets), from
  const get = () => socket.write('GET / HTTP/1.1\\r\\nHost: x\\r\\n\\r\\n')
  const socket = connect({ host: address, port: 80, localPort: Number(port) }, get)
  socket.on('error', (error) => (hosts.push(String(error)), next()))
  socket.on('data', (data) => {
    const host = /x-dpr-host: (\\S+)/i.exec(data)?.[1]
    if (host === undefined) return
    if (from !== undefined && from !== host) hosts.push('moved')
    from = host
    if (--left > 0) return get()
    socket.resetAndDestroy()
    socket.once('close', () => (hosts.push(from), next()))
  })
}
next()
`

it('a reused client port goes to the newly selected backend, not the previous one', async () => {
  const counts = async () => {
    const all = await Promise.all(HOSTS.map((host) => lab.status(host)))
    return all.map(({ packets, events }) => ({ bypassed: events['packetsBypassed']!, local: packets.local }))
  }
  const start = await counts()
  const p1 = lab.host('h1').published[0]!
  const argv = [process.execPath, '-e', SAME_PORT, p1, String(CLIENT_PORT), String(CONNECTIONS), String(GETS)]
  const { stdout, stderr } = await lab.exec('client', argv)
  const answers = JSON.parse(stdout || `"${stderr}"`) as string[]
  const served = Object.fromEntries(HOSTS.map((host) => [host, answers.filter((name) => name === host).length]))
  expect(
    Object.values(served).reduce((a, b) => a + b, 0),
    stdout,
  ).toBe(CONNECTIONS)
  for (const host of HOSTS) expect(served[host], host).toBeGreaterThan(5)

  // The kernel's counters are read once a second. Of each connection the engine has to see SYN, one ACK and the RST; how many
  // other packets it sees depends on how soon the kernel knows the flow, but it does not see all requests.
  await eventually(
    'counters',
    async () => {
      const now = await counts()
      return HOSTS.map((_, i) => ({
        bypassed: now[i]!.bypassed - start[i]!.bypassed,
        local: now[i]!.local - start[i]!.local,
      }))
    },
    (gained) =>
      HOSTS.every((host, i) => {
        const { bypassed, local } = gained[i]!
        if (local < bypassed + 3 * served[host]!) return false
        return host === 'h3' ? bypassed === 0 : bypassed >= served[host]!
      }),
  )
})

it('status shows whether the bypass is active, or why it is not', async () => {
  expect((await lab.status('h1')).bypass).toEqual({ active: true })
  expect((await lab.status('h3')).bypass).toEqual({ active: false, reason: 'datapath.bypass is false' })
  const { stdout } = await lab.exec('h3', ['tc', 'filter', 'show', 'dev', 'eth0', 'ingress'])
  expect(stdout).not.toContain('48100')
})
