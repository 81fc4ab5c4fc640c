/** Open flows across upgrades from every released map layout, a rollback, and changes of the datapath. */
import { expect, it } from 'vitest'
import type { LabUpOptions } from '../../lab/up.ts'
import { eventually } from '../patience.ts'
import { hostState, logLines, sh, writeConfig } from './hosts.ts'
import {
  expectOpen,
  expectPrograms,
  expectPushed,
  HOSTS,
  NODE_IP,
  openEveryKind,
  replace,
  run,
  startLab,
  upgrade,
  withoutSessionsOf,
} from './replacement.ts'

it.each<[string, string, LabUpOptions]>([
  ['501e46e', 'layout 2', { family: '4' }],
  ['396f6c9a', 'layout 3', {}],
  ['158457e6', 'layout 5', {}],
  ['e8f4c2e5', 'node-IP mode with the TUN datapath', { ...NODE_IP, datapath: 'tun' }],
])('flows survive a rolling upgrade from %s, %s', async (commit, _, options) => {
  await startLab(options)
  await upgrade(commit)
})

it('an upgrade from e8f4c2e5 keeps the delivery method that the firewall needs', async () => {
  const lab = await startLab({ family: '4' })
  const chain = 'type filter hook input priority filter; iifname dpr0 accept; tcp dport 80 tcp flags syn drop'
  await sh(lab, 'h2', `nft 'table inet site { chain in { ${chain}; }; }'`)
  await run(HOSTS, 'e8f4c2e5')
  const flows = await openEveryKind()
  const changes = () => logLines(lab, 'h2').filter(({ event }) => event === 'delivery')
  expect(changes()).toMatchObject([{ service: 'tcp/80', entrance: 'device' }])
  await replace('h2', flows)
  expect(changes()).toHaveLength(1)
})

it.each<[string, LabUpOptions]>([
  ['layout 4', {}],
  ['node-IP mode with WireGuard', { ...NODE_IP, encryption: 'all' }],
])('flows survive a rolling upgrade from e8f4c2e5, %s, and untranslated connections a rollback', async (_, options) => {
  await startLab(options)
  await upgrade('e8f4c2e5')
  const flows = await openEveryKind()
  await run(['h2'], 'e8f4c2e5')
  // That release cannot read the maps. It finds TCP connections by their sockets, but not NAT entries or UDP sessions.
  const connections = flows.filter(({ protocol }) => protocol === 'tcp')
  await expectOpen(
    connections.filter(
      ({ reply, address, localPort }) => reply.startsWith('h1') || reply === `h2 ${address} ${localPort}`,
    ),
  )
  await replace('h2', await openEveryKind())
})

it('busy and waiting translated flows survive changes of the datapath, and a stop restores the host', async () => {
  const lab = await startLab(NODE_IP)
  const pristine = await hostState(lab, 'h2')
  await run(HOSTS)
  let flows = await openEveryKind()
  for (const engine of ['tun', 'bpf'] as const) {
    writeConfig(lab, 'h2', lab.paths('h2').config, { datapath: { engine } })
    // The datapaths do not read each other's flow table.
    flows = await replace('h2', withoutSessionsOf('h2', flows))
    await expectPrograms('h2', engine)
  }
  // Clients that only wait get their data after the entry node has lost its flow table.
  flows = await openEveryKind()
  for (const [engine, signal] of [
    ['tun', 'SIGTERM'],
    ['tun', 'SIGKILL'],
    ['bpf', 'SIGTERM'],
  ] as const) {
    writeConfig(lab, 'h2', lab.paths('h2').config, { datapath: { engine } })
    await lab.killDaemon('h2', signal)
    await run(['h2'])
    await expectPushed(flows)
  }
  await lab.exec('h2', ['dpr', 'node', 'stop', '--no-drain'])
  await eventually('the end of the daemon', () => !lab.daemonRunning('h2'), Boolean)
  expect(await hostState(lab, 'h2')).toEqual(pristine)
})
