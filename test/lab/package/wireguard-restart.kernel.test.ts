/** Restarts the daemon under systemd, with the settings of `dpr init`, while connections use WireGuard in both directions. */
import { expect, it, onTestFinished } from 'vitest'
import { SteadyClient } from '../../../lab/load/clients.ts'
import { eventually } from '../../patience.ts'
import { temporaryDirectory } from '../../temporary.ts'
import { bareLab } from '../labs.ts'
import { DebianHost } from './debian-host.ts'
import { packVersions } from './packages.ts'

const TIMEOUT_MS = 120_000
const SCOPES = `systemctl list-units --all --no-legend 'dpr-*.scope'`
const files = temporaryDirectory('wireguard-restart')

it('tunnels work between two daemons, a hung wireguard-go is replaced, and a stop ends it', async () => {
  await packVersions(files, ['1.0.0'])
  const lab = await bareLab({ network: 'provider', segments: 1, hostsPerSegment: 2, family: '4' })
  const hosts: DebianHost[] = []
  for (const { name, namespace } of lab.hosts) {
    const host = await DebianHost.start(['tools', 'bookworm'], files, { name, network: namespace })
    onTestFinished(() => host.stop())
    await host.untilBooted()
    await host.runAside('dpkg --install /mnt/1.0.0.deb')
    hosts.push(host)
  }
  const [h1, h2] = hosts as [DebianHost, DebianHost]
  const printed = await h1.runAside('dpr init --services tcp/80; systemctl start dpr; dpr policy set ring; dpr token')
  await h2.runAside(`echo ${/^dpr2\..*$/mu.exec(printed)![0]} | dpr join --timeout 5min`)
  // A slow restart must not count as a failure.
  await h2.runAside(`echo 'exits: { restartLeaseMs: 300000 }' >>/etc/dpr/config.yaml; dpr node reload`)
  await h1.runAside('dpr status --wait --nodes 2 --timeout 5min')
  const addresses = lab.hosts.map(({ address }) => address)
  const held = new SteadyClient(lab, addresses, { counts: { echo: 32 }, intervalMs: 200, timeoutMs: TIMEOUT_MS }, 1)
  onTestFinished(() => held.kill())
  await held.untilOpen(TIMEOUT_MS)
  expect(new Set(held.opened.values().map(({ address, host }) => `${address} ${host}`)).size).toBe(4)
  const expectMoving = async (): Promise<void> => {
    const reports = held.seconds.length + 2
    await eventually('new reports of the client', () => held.seconds.length >= reports, Boolean)
    await held.untilMoving()
    expect([...held.ended.values()]).toEqual([])
  }

  await h2.runAside('systemctl stop dpr; wg show dprwg0')
  await expectMoving()
  await h2.runAside('systemctl start dpr')
  await expectMoving()
  await held.end(TIMEOUT_MS)

  await h2.runAside(`systemctl kill --signal STOP 'dpr-*.scope'; systemctl restart dpr; wg show dprwg0`)
  await h2.runAside(`systemctl kill --signal STOP 'dpr-*.scope'; dpr node stop`)
  await eventually(
    'the scopes',
    () => h2.runAside(SCOPES),
    (listed) => listed === '',
  )
})
