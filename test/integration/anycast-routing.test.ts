/**
 * Checks the router's anycast routes, with each routing daemon from the manual, while a node joins, drains, stops and
 * crashes permanently. Connections served by other nodes must survive.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, expect, it } from 'vitest'
import { runOk } from '../../lab/command.ts'
import { FRR_DIRECTORY } from '../../lab/frr.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { ANYCAST_AS, anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilWays } from './routers.ts'

const NAME = `anyrt${process.pid}`
const LEASE_MS = 3_000
const exits = { restartLeaseMs: LEASE_MS }
let client: SteadyClient | undefined

afterEach(async () => {
  await client?.end(200)
  client = undefined
  await labDown(NAME)
})

it.for(['bird', 'frr'] as const)(
  '%s announces and withdraws routes as the node changes state',
  async (routing, { skip }) => {
    if (routing === 'frr' && !existsSync(join(FRR_DIRECTORY, 'bgpd'))) skip('FRR is not installed (Debian: frr)')
    const lab = await labUp({
      name: NAME,
      segments: 1,
      hostsPerSegment: 3,
      arrivals: 'anycast',
      // Devices for encryption outlive a daemon.
      encryption: 'all',
      family: 'both',
      routing,
      daemons: false,
      overrides: { h1: { exits }, h2: { exits }, h3: { exits } },
    })
    await Promise.all(['h1', 'h2'].map((host) => lab.startDaemon(host)))
    await untilWays(lab, 2)
    client = new SteadyClient(lab, anycastOf(lab.spec), { counts: { echo: 100 }, intervalMs: 500 }, 1)
    await client.untilOpen()

    await lab.startDaemon('h3')
    await untilWays(lab, 3)
    await client.untilMoving()
    await lab.exec('h1', ['dpr', 'node', 'drain', '--timeout', '0s'])
    await untilWays(lab, 2)
    await client.untilMoving()
    expect([...client.ended.values()]).toEqual([])

    // The kernel of h2 continues to serve until the lease expires.
    await lab.killDaemon('h2')
    await untilWays(lab, 1)
    await lab.exec('h1', ['dpr', 'node', 'undrain'])
    await untilWays(lab, 2)
    if (routing === 'frr') {
      const words = ['configure terminal', `router bgp ${ANYCAST_AS.hosts}`, 'bgp graceful-shutdown']
      const sockets = join(lab.paths('h1').directory, 'frr')
      await runOk(['vtysh', '--vty_socket', sockets, ...words.flatMap((line) => ['-c', line])])
      await untilWays(lab, 1)
    }
    await lab.exec('h3', ['dpr', 'node', 'stop', '--no-drain'])
    await untilWays(lab, 1)
  },
)
