/** Tests the Debian package with real apt and systemd, from the first installation to the purge, and the tarball. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { eventually } from '../../patience.ts'
import { DebianHost } from './debian-host.ts'
import { EchoService, INIT } from './echo-service.ts'
import { packVersions } from './packages.ts'

const VERSIONS = ['1.0.0', '1.1.0'] as const

let packages: string

beforeAll(async () => {
  packages = mkdtempSync(join(tmpdir(), 'dpr-packages-'))
  await packVersions(packages, VERSIONS)
})

afterAll(() => rmSync(packages, { recursive: true, force: true }))

function installed(host: DebianHost, version: string): string {
  return host.run(`apt-get install -y /mnt/${version}.deb`)
}

/** All files whose names speak of DPR. */
function files(host: DebianHost): string[] {
  const found = host.run(`find / -path /mnt -prune -o -path /proc -prune -o -path /sys -prune -o -name '*dpr*' -print`)
  return found.split('\n').filter((path) => /\bdpr/u.test(path))
}

describe('on a host with a checkout of 0.4.0', () => {
  let host: DebianHost
  let service: EchoService

  beforeAll(async () => {
    host = await DebianHost.start(['checkout-0.4.0', 'bookworm'], packages)
    await host.untilBooted()
    service = await EchoService.start(host)
    host.run(`${INIT}; systemctl enable --now dpr`)
    await service.connect()
  })

  afterAll(async () => {
    service.stop()
    await host.stop()
  })

  it('the package replaces the checkout, and the connection survives', async () => {
    expect(host.run('dpr --version')).toContain('0.4.0')
    expect(installed(host, VERSIONS[0])).toContain('rm -r /opt/dpr')
    expect(host.run('systemctl is-active dpr dpr-shutdown')).toBe('active\nactive\n')
    expect(host.run('systemctl show -P FragmentPath dpr')).toMatch(/^(\/usr)?\/lib\/systemd\/system\/dpr\.service\n$/u)
    expect(JSON.parse(host.run('/usr/local/bin/dpr status --json'))).toMatchObject({ version: VERSIONS[0] })
    await service.untilEchoing()
  })

  it('the connection survives an upgrade, and the previous version is removed', async () => {
    expect(installed(host, VERSIONS[1])).not.toContain('dpr: ')
    expect(JSON.parse(host.run('dpr status --json'))).toMatchObject({ version: VERSIONS[1] })
    expect(host.run('ls /usr/lib/dpr')).toBe(`${VERSIONS[1]}\ncurrent\npackage\n`)
    await service.untilEchoing()
  })

  it('remove reverts the host changes and keeps the configuration, and purge deletes everything', () => {
    service.disconnect()
    host.run('apt-get remove -y dpr')
    expect(host.run('ip address show; nft list ruleset')).not.toMatch(/dpr|10\.1\.0\.101/u)
    expect(host.run('ls /etc/dpr /var/lib/dpr')).toContain('config.yaml')
    host.run('apt-get purge -y dpr; rm -r /opt/dpr')
    expect(files(host)).toEqual([])
  })
})

describe('on a host with a small disk and no systemd', () => {
  const [old, next] = VERSIONS
  let host: DebianHost

  beforeAll(async () => {
    host = await DebianHost.start(['bookworm'], packages, { init: ['/bin/sleep', 'infinity'] })
    host.run('rm /usr/bin/systemctl /usr/bin/deb-systemd-invoke')
    // The disk has no room for a second version: each takes about 135 MB.
    host.run('mkdir /usr/lib/dpr; mount -t tmpfs -o mode=755,size=200m tmpfs /usr/lib/dpr')
  })

  afterAll(() => host.stop())

  const running = (): string => (JSON.parse(host.run('dpr status --json')) as { version: string }).version

  it('the installed daemon runs', async () => {
    installed(host, old)
    host.run(`${INIT}; dpr node start >/tmp/log 2>&1 &`)
    await eventually('the daemon', () => host.status(), Boolean)
    expect(running()).toBe(old)
  })

  it('without space for the upgrade, the previous version keeps running', () => {
    const said = host.run(`apt-get install -y /mnt/${next}.deb || echo refused`)
    expect(said).toMatch(/No space left on device[^]*refused/u)
    expect(host.run('dpr --version')).toContain(old)
    expect(running()).toBe(old)
  })

  it('with enough space, both versions stay installed until the old daemon exits', () => {
    // The reinstallation below unpacks a third copy.
    host.run('mount -o remount,size=450m /usr/lib/dpr')
    expect(installed(host, next)).toContain(`a daemon still runs from /usr/lib/dpr/${old}: restart it`)
    expect(host.run('dpr --version')).toContain(next)
    expect(running()).toBe(old)
    host.run('dpr node stop; apt-get install -y --reinstall /mnt/1.1.0.deb')
    expect(host.run('ls /usr/lib/dpr')).toBe(`${next}\ncurrent\npackage\n`)
  })
})

/** A fake restorecon(8). The policy of RHEL and Fedora labels most of /usr/lib as libraries, even `bin` directories. */
const RESTORECON = `#!/bin/sh
[ "$1" = -R ] && find "$2" -type f -path "*/program/*" >>/programs
`

it('with SELinux, the launcher and Node are labeled as executables after the tarball is installed', async () => {
  const host = await DebianHost.start(['bookworm'], packages, { init: ['/bin/sleep', 'infinity'] })
  onTestFinished(() => host.stop())
  host.run(`printf '%s' '${RESTORECON}' >/usr/sbin/restorecon; chmod 755 /usr/sbin/restorecon`)
  // The archive has the same files as the package.
  host.run('dpkg-deb -x /mnt/1.0.0.deb /; /usr/lib/dpr/package/host activate')
  expect(host.run('dpr --version')).toContain('dpr 1.0.0')
  const started = host.run('readlink -f /usr/bin/dpr /usr/lib/dpr/current/node_modules/node-linux-*/bin/node')
  expect(host.run('cat /programs').split('\n')).toEqual(expect.arrayContaining(started.trim().split('\n')))
})

it('the bundled libatomic is used only on a host that has none', async () => {
  const host = await DebianHost.start(['bookworm'], packages, { init: ['/bin/sleep', 'infinity'] })
  onTestFinished(() => host.stop())
  host.run('dpkg --install /mnt/1.0.0.deb')
  const loaded = () =>
    host.run("LD_DEBUG=libs dpr --version 2>&1 | sed -n 's/.*calling init: \\(.*libatomic.*\\)/\\1/p'")
  expect(loaded()).toMatch(/^\/usr\/lib\/dpr\/1\.0\.0\/cli\/lib\/\w+\/libatomic\.so\.1\n$/u)
  host.run('cp /usr/lib/dpr/current/cli/lib/*/libatomic.so.1 /usr/lib/')
  expect(loaded()).toMatch(/^(?:\/usr)?\/lib\/libatomic\.so\.1\n$/u)
})
