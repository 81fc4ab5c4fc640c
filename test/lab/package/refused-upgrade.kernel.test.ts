/** An upgrade does not stop a working daemon if the new version would not start. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { DebianHost } from './debian-host.ts'
import { EchoService, INIT } from './echo-service.ts'
import { packVersions } from './packages.ts'

/** The file is valid only with the unit's directory, environment and flag. */
const CUSTOMIZE = `cd /etc/dpr; sed '/^name:/d; /^nodeAddress:/d' config.yaml >site.yaml; echo broken >config.yaml
  printf 'DPR_CONFIG=site.yaml\\nDPR_NAME=web\\n' >env; mkdir /etc/systemd/system/dpr.service.d
  printf '%s\\n' [Service] WorkingDirectory=/etc/dpr EnvironmentFile=/etc/dpr/env PrivateTmp=yes ExecStart= \\
    'ExecStart=/usr/bin/dpr node start --node-address 10.1.0.1' >/etc/systemd/system/dpr.service.d/site.conf
  systemctl daemon-reload; systemctl restart dpr`

it.each([
  { format: 'deb', layer: 'bookworm', install: 'apt-get install -y', status: /exit 100/u },
  // rpm ignores the result of %posttrans in some releases.
  {
    format: 'rpm',
    layer: 'rpm',
    install: 'HOME=/root rpm --force-debian --nodeps --upgrade',
    status: /scriptlet failed/u,
  },
] as const)('$format: the old daemon serves until the files are fixed', async ({ format, layer, install, status }) => {
  const packages = mkdtempSync(join(tmpdir(), 'dpr-refused-'))
  onTestFinished(() => rmSync(packages, { recursive: true, force: true }))
  await packVersions(packages, ['1.0.0', '1.1.0'], format)
  const host = await DebianHost.start([layer], packages)
  onTestFinished(() => host.stop())
  await host.untilBooted()
  const service = await EchoService.start(host)
  onTestFinished(() => service.stop())
  await host.runAside(`${install} /mnt/1.0.0.${format}; ${INIT}; ${CUSTOMIZE}`)
  await service.connect()
  const { pid } = await host.status()
  const attempt = (command: string) => host.runAside(`${command} 2>&1 || echo exit $?`)

  host.run('echo "capcity: 1" >>/etc/dpr/site.yaml')
  const upgrade = `${install} /mnt/1.1.0.${format}`
  const said = await attempt(upgrade)
  expect(said).toMatch(/site\.yaml:\d+:1: capcity is not a known key[^]*keeps serving/u)
  expect(said).toMatch(status)
  await untilPasses(async () => expect(await host.runAside('dpr status')).toContain('is invalid (capcity)'))

  const again = /then run: (.*)/u.exec(said)![1]!
  host.run('sed -i "s/^capcity/# &/" /etc/dpr/site.yaml; chmod 644 /etc/dpr/cluster.key')
  expect(await attempt(again)).toMatch(/cluster\.key has mode 0644[^]*exit 1/u)
  await untilPasses(async () => expect(await host.runAside('dpr status')).toContain('0644'))
  host.run('chmod 600 /etc/dpr/cluster.key')
  await untilPasses(async () => expect(await host.runAside('dpr status --json')).not.toContain('"config-'))
  expect(await host.runAside(`dpr config check --pid ${pid}`)).toContain('site.yaml is valid')
  expect(await host.status()).toMatchObject({ pid, version: '1.0.0' })

  // The running daemon's environment no longer describes the next start.
  host.run('cd /etc/dpr; mv site.yaml moved.yaml; sed -i s/site/moved/ env')
  await host.runAside(format === 'deb' ? upgrade : again)
  expect(await host.status()).toMatchObject({ version: '1.1.0' })
  await service.untilEchoing()
})

it('a daemon of 0.3.0 serves until it is stopped, even if its unit has changed', async () => {
  const packages = mkdtempSync(join(tmpdir(), 'dpr-refused-'))
  onTestFinished(() => rmSync(packages, { recursive: true, force: true }))
  await packVersions(packages, ['0.3.0', '1.0.0'])
  const host = await DebianHost.start(['bookworm'], packages)
  onTestFinished(() => host.stop())
  await host.untilBooted()
  const service = await EchoService.start(host)
  onTestFinished(() => service.stop())
  await host.runAside(`apt-get install -y /mnt/0.3.0.deb; ${INIT}; ${CUSTOMIZE}`)
  await service.connect()
  const { pid } = await host.status()

  const said = await host.runAside('touch /etc/dpr/env; apt-get install -y /mnt/1.0.0.deb 2>&1 || echo exit $?')
  expect(said).toMatch(/running daemon is version 0\.3\.0[^]*dpr node stop[^]*keeps serving[^]*exit 100/u)
  expect(await host.status()).toMatchObject({ pid, version: '0.3.0' })
  await service.untilEchoing()

  service.disconnect()
  await host.runAside(`dpr node stop; ${/then run: (.*)/u.exec(said)![1]}; systemctl start dpr`)
  expect(await host.status()).toMatchObject({ version: '1.0.0' })
  await service.connect()
})
