/** Upgrades and rolls back a node in node-IP mode with the manual's commands. test/updates has floating VIPs. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { PREVIOUS_RELEASE } from '../../older-version.ts'
import { DebianHost } from './debian-host.ts'
import { EchoService } from './echo-service.ts'
import { scriptsIn, sectionOf } from './manual-steps.ts'
import { olderPackage, packVersions } from './packages.ts'

const TODAY = '9999.0.0'
const NODE_IP = '10.1.0.1'

it('the files of 0.4.0 roll back unedited, and the connection survives', async () => {
  const packages = mkdtempSync(join(tmpdir(), 'dpr-rollback-'))
  onTestFinished(() => rmSync(packages, { recursive: true, force: true }))
  await packVersions(packages, [TODAY])
  olderPackage(packages, PREVIOUS_RELEASE)
  const host = await DebianHost.start(['tools', 'bookworm'], packages)
  onTestFinished(() => host.stop())
  await host.untilBooted()
  const service = await EchoService.start(host)
  onTestFinished(() => service.stop())
  await host.runAside(`apt-get install -y /mnt/${PREVIOUS_RELEASE}.deb
    dpr init --node-address ${NODE_IP} --services tcp/80,tcp/25; systemctl restart dpr`)
  await service.connect(NODE_IP)
  const files = () => host.run('find /etc/dpr /var/lib/dpr/identity.key -type f | sort | xargs sha256sum')
  const before = files()

  await host.runAside(`apt-get install -y /mnt/${TODAY}.deb`)
  expect(await host.status()).toMatchObject({ version: TODAY })
  await service.untilEchoing()

  const [steps] = scriptsIn(sectionOf('upgrades.md', 'Rollback'))
  await host.runAside(steps!.replace(/\S+\.deb/u, `/mnt/${PREVIOUS_RELEASE}.deb`))
  expect(await host.status()).toMatchObject({ version: expect.stringMatching(/^0\.4\.0/u) })
  expect(host.run('systemctl is-enabled dpr')).toBe('enabled\n')
  expect(files()).toBe(before)
  await service.untilEchoing()
})
