/**
 * A deliberate stop resets the node's unfinished connections. Every affected client gets a RST, including idle clients,
 * redirected clients and clients of containers. Clients of other backend nodes are unaffected.
 */
import { join, resolve } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { startDpr } from '../cli/run-dpr.ts'
import { answerFrom, filesIn } from './hosts.ts'
import { openIdle, type IdleClients, type IdleConnection } from './idle-client.ts'
import { eventually } from '../patience.ts'

const HOSTS = ['h1', 'h2', 'h3']
/** Number of connections to each of two addresses: some end on every host. */
const CONNECTIONS = 18
const STOP_CUT = 52
const DPR = join(import.meta.dirname, '../../cli/dpr')
const CONTAINER = ['container.sh', process.execPath, '../../lab/server/main.ts']
  .map((part) => resolve(import.meta.dirname, part))
  .join(' ')

const rows = [
  { datapath: 'tun', servers: 'on the hosts' },
  { datapath: 'bpf', servers: 'on the hosts' },
  { datapath: 'bpf', servers: 'in containers' },
] as const

describe.each(rows)('a stop, $datapath datapath, servers $servers', ({ datapath, servers }) => {
  const name = `stop${process.pid}`
  const areContained = servers === 'in containers'
  let lab: Lab
  let published: string[]

  beforeAll(async () => {
    const server = areContained ? { server: `exec sh ${CONTAINER}` } : {}
    lab = await labUp({ name, segments: 1, hostsPerSegment: 3, policy: 'ring', datapath, ...server })
    published = ['h1', 'h2'].map((host) => lab.host(host).published[0]!)
  })
  afterAll(() => labDown(name))

  async function opened(hosts: readonly string[]): Promise<IdleClients> {
    const clients = openIdle(lab, published, CONNECTIONS)
    const isSpread = (now: readonly IdleConnection[]): boolean =>
      now.length > 0 &&
      now.every(({ host }) => host !== '') &&
      hosts.every((host) =>
        published.every((address) => now.some((one) => one.host === host && one.address === address)),
      )
    await eventually('connections everywhere', clients.now, isSpread)
    return clients
  }

  /** Checks that clients of this host are told, and that all others get another answer on the same connection. */
  async function endOnly(clients: IdleClients, gone: string): Promise<void> {
    const of = (isGone: boolean) => clients.now().filter(({ host }) => (host === gone) === isGone)
    await eventually(
      `clients of ${gone}`,
      () => of(true),
      (theirs) => theirs.every(({ end }) => end === 'ECONNRESET'),
    )
    const before = of(false)
    clients.ask()
    const others = await eventually(
      'others',
      () => of(false),
      (now) => now.every(({ answers, end }) => answers > 1 || end !== ''),
    )
    expect(others.map(({ host, end }) => [host, end])).toEqual(before.map(({ host }) => [host, '']))
  }

  it('resets only the clients of this node, which then reconnect to another node', async () => {
    const clients = await opened(HOSTS)
    const stop = await startDpr(['node', 'stop', '--timeout', '1s', '--socket', lab.paths('h1').socket])
    expect(stop.exitCode).toBe(STOP_CUT)
    await endOnly(clients, 'h1')
    for (const address of published) expect(['h2', 'h3']).toContain(await answerFrom(lab, address, 30))
  })

  // Clients of containers could be told by other members only, and nobody is left to tell them.
  if (!areContained)
    it('also resets them when the daemon has already exited', async () => {
      const clients = await opened(['h2', 'h3'])
      await lab.killDaemon('h2', 'SIGKILL')
      const stop = await lab.exec('h2', [DPR, 'node', 'stop', '--timeout', '1s', '--socket', lab.paths('h2').socket])
      expect(stop.code).toBe(STOP_CUT)
      // The command has waited for the connections, which the kernel keeps serving after the daemon has exited.
      expect(stop.stdout).toMatch(
        /^\d+ local connections, 0 redirected\nno daemon was running; its leftover changes to the host were reverted\n$/u,
      )
      expect(filesIn(lab.paths('h2').runtime)).toEqual([])
      await endOnly(clients, 'h2')
    })
})
