/** Open flows across an upgrade from the previous release, a rollback, and changes of the datapath. */
import { expect, it } from 'vitest'
import type { LabUpOptions } from '../../lab/up.ts'
import { PREVIOUS_RELEASE } from '../older-version.ts'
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

it('an upgrade keeps the delivery method that the firewall needs', async () => {
  const lab = await startLab({ family: '4' })
  const chain = 'type filter hook input priority filter; iifname { lo, dpr0 } accept; tcp dport 80 tcp flags syn drop'
  await sh(lab, 'h2', `nft 'table inet site { chain in { ${chain}; }; }'`)
  await run(HOSTS, PREVIOUS_RELEASE)
  const flows = await openEveryKind()
  const changes = () => logLines(lab, 'h2').filter(({ event }) => event === 'delivery')
  expect(changes()).toMatchObject([{ service: 'tcp/80', entrance: 'device' }])
  await replace('h2', flows)
  expect(changes()).toHaveLength(1)
})

it.each<[string, LabUpOptions]>([
  ['floating VIPs', {}],
  ['node-IP mode with WireGuard', { ...NODE_IP, encryption: 'all' }],
  ['node-IP mode with the TUN datapath', { ...NODE_IP, datapath: 'tun' }],
])('flows survive a rolling upgrade and a rollback: %s', async (_, options) => {
  await startLab(options)
  await upgrade()
  const flows = await openEveryKind()
  await run(['h2'], PREVIOUS_RELEASE)
  await expectOpen(flows)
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
