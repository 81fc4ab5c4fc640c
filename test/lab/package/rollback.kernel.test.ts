/**
 * Runs the manual's rollback steps on a host that `dpr init` of this version has configured. test/updates checks the
 * connections during rollbacks that need no stop.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import { DebianHost } from './debian-host.ts'
import { EchoService, INIT, VIP } from './echo-service.ts'
import { scriptsIn, sectionOf } from './manual-steps.ts'
import { olderPackage, packVersions } from './packages.ts'

const TODAY = '9999.0.0'
const NODE_IP = '10.1.0.1'
const MANUAL = sectionOf('upgrades.md', 'Rollback')
const [TO_PACKAGE, TO_CHECKOUT] = scriptsIn(MANUAL) as [string, string]

let packages: string

beforeAll(async () => {
  packages = mkdtempSync(join(tmpdir(), 'dpr-rollback-'))
  await packVersions(packages, [TODAY])
  for (const commit of ['158457e6', 'e8f4c2e5']) olderPackage(packages, commit)
})
afterAll(() => rmSync(packages, { recursive: true, force: true }))

/** Edits that a configuration from `dpr init` needs: the manual's words, and the sed command that follows them. */
const FOR_0_3_0 = {
  '`load.push`': '/^  push:/d',
  '`datapath.maglevTables`': '/^  maglevTables:/d',
  '`probeAddresses`': '/^probeAddresses:/d',
  '`localClients`': '/^localClients:/d',
  '`learn`': 's/, learn: true//',
  '`reuse`': 's/, reuse: true//',
  '`operatorKeys`': '/^operatorKeys:/d',
}
const FOR_0_2_0 = {
  ...FOR_0_3_0,
  '`load.countConnections`': '/countConnections:/d',
  '`keepStickyClients`': '/^keepStickyClients:/d',
  '`check.halfOpen`': 's/, halfOpen: true//',
}
const FOR_501E46E = {
  ...FOR_0_2_0,
  '`web` to `tcp`': 's/"web"/"tcp"/',
  '`load.source: requests` to `flows`': 's/source: requests/source: flows/',
  '`privateAddress`': '/^privateAddress:/d',
  '`tunnelNetwork`': '/^tunnelNetwork:/d',
}

it.each([
  {
    what: '0.3.0 in node-IP mode',
    edits: FOR_0_3_0,
    init: `dpr init --node-address ${NODE_IP} --services tcp/80,tcp/25`,
    address: NODE_IP,
    steps: `dpr node stop\n${TO_PACKAGE.replace('./dpr_OLDER_amd64.deb', '/mnt/158457e6.deb')}`,
    version: /\.158457e/u,
  },
  {
    what: '0.2.0 in node-IP mode',
    edits: FOR_0_2_0,
    init: `dpr init --node-address ${NODE_IP} --services tcp/80,tcp/25`,
    address: NODE_IP,
    steps: `dpr node stop\n${TO_PACKAGE.replace('./dpr_OLDER_amd64.deb', '/mnt/e8f4c2e5.deb')}`,
    version: /\.e8f4c2e/u,
  },
  {
    what: '501e46e',
    edits: FOR_501E46E,
    init: INIT,
    address: VIP,
    steps: `apt remove -y dpr\n${TO_CHECKOUT}`,
    version: /^0\.1\.0$/u,
  },
])('after the rollback to $what, the daemon serves and starts at boot', async (row) => {
  const host = await DebianHost.start(['tools', 'released', 'bookworm'], packages)
  onTestFinished(() => host.stop())
  await host.untilBooted()
  const service = await EchoService.start(host)
  onTestFinished(() => service.stop())
  await host.runAside(`apt-get install -y /mnt/${TODAY}.deb; ${row.init}; systemctl restart dpr`)
  const identity = host.run('sha256sum /var/lib/dpr/identity.key')

  for (const [words, command] of Object.entries(row.edits)) {
    expect(MANUAL).toContain(words)
    host.run(`sed -i '${command}' /etc/dpr/config.yaml`)
  }
  await host.runAside(row.steps).catch((error: { stdout: string }) => {
    throw new Error(`${error.stdout}${host.run('journalctl -u dpr -o cat -n 15')}`)
  })
  expect(host.run('systemctl is-active dpr || true; systemctl is-enabled dpr || true')).toBe('active\nenabled\n')
  expect((JSON.parse(host.run('dpr status --json')) as { version: string }).version).toMatch(row.version)
  expect(host.run('sha256sum /var/lib/dpr/identity.key')).toBe(identity)
  await service.connect(row.address)
})
