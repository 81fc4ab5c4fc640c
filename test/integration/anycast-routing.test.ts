/**
 * Checks the router's anycast routes, with each routing daemon from the manual, while a node joins, drains, stops and
 * crashes permanently. Connections must survive the join and the drain.
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, expect, it } from 'vitest'
import { runOk } from '../../lab/command.ts'
import { FRR_DIRECTORY } from '../../lab/frr.ts'
import { SteadyClient } from '../../lab/load/clients.ts'
import { ANYCAST_AS, anycastOf } from '../../lab/spec.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilEligible } from './hosts.ts'
import { untilNextHops } from './routers.ts'

const NAME = `anyrt${process.pid}`
const LEASE_MS = 3_000
const exits = { restartLeaseMs: LEASE_MS }
let client: SteadyClient | undefined

afterEach(async () => {
  await client?.end(200)
  client = undefined
  await labDown(NAME)
})

it.for([
  ['bird', 'tun'],
  ['frr', 'bpf'],
] as const)(
  '%s announces and withdraws routes as the node changes state, %s datapath',
  async ([routing, datapath], { skip }) => {
    if (routing === 'frr' && !existsSync(join(FRR_DIRECTORY, 'bgpd'))) skip('FRR is not installed (Debian: frr)')
    const lab = await labUp({
      name: NAME,
      segments: 1,
      hostsPerSegment: 2,
      arrivals: 'anycast',
      // Devices for encryption outlive a daemon.
      encryption: 'all',
      family: 'both',
      routing,
      datapath,
      daemons: false,
      overrides: { h1: { exits }, h2: { exits } },
    })
    await lab.startDaemon('h1')
    await untilNextHops(lab, 1)
    client = new SteadyClient(lab, anycastOf(lab.spec), { counts: { echo: 100 }, intervalMs: 500 }, 1)
    await client.untilOpen()

    await lab.startDaemon('h2')
    await untilNextHops(lab, 2)
    await untilEligible(lab)
    await client.untilMoving()
    await lab.exec('h1', ['dpr', 'node', 'drain', '--timeout', '0s'])
    await untilNextHops(lab, 1)
    await client.untilMoving()
    expect([...client.ended.values()]).toEqual([])

    await lab.exec('h1', ['dpr', 'node', 'undrain'])
    await untilNextHops(lab, 2)
    if (routing === 'frr') {
      const words = ['configure terminal', `router bgp ${ANYCAST_AS.hosts}`, 'bgp graceful-shutdown']
      const sockets = join(lab.paths('h1').directory, 'frr')
      await runOk(['vtysh', '--vty_socket', sockets, ...words.flatMap((line) => ['-c', line])])
      await untilNextHops(lab, 1)
    }
    await lab.exec('h2', ['dpr', 'node', 'stop', '--no-drain'])
    await untilNextHops(lab, 1)

    // The routes of h1 stay until the lease expires.
    await lab.killDaemon('h1')
    await untilNextHops(lab, 0)
  },
)
