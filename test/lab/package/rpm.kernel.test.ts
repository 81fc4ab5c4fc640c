/**
 * Tests the RPM package with real rpm and systemd, from the first installation to the erasure. The host runs Debian, so
 * its RPM database is empty, and rpm cannot check dependencies.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { untilPasses } from '../../patience.ts'
import { DebianHost } from './debian-host.ts'
import { EchoService, INIT, VIP } from './echo-service.ts'
import { packVersions } from './packages.ts'

const [OLD, NEW] = ['1.0.0', '1.0.0+202612201200.abcdef12']
/** Debian's rpm keeps its database in the home directory, and refuses to install without the second option. */
const RPM = 'HOME=/root rpm --force-debian'

let packages: string
let host: DebianHost

beforeAll(async () => {
  packages = mkdtempSync(join(tmpdir(), 'dpr-rpms-'))
  await packVersions(packages, [OLD, NEW], 'rpm')
})
afterAll(() => rmSync(packages, { recursive: true, force: true }))

const install = (version: string, mode = '--upgrade'): Promise<string> =>
  host.runAside(`${RPM} --nodeps ${mode} /mnt/${version}.rpm`)
const daemon = () => JSON.parse(host.run('dpr status --json')) as { version: string; pid: number; id: string }
const units = (query: string): string => host.run(`systemctl ${query} dpr dpr-shutdown || true`)
const nonlocalBind = (): string => host.run('cat /proc/sys/net/ipv4/ip_nonlocal_bind')
const identity = (): string => host.run('sha256sum /etc/dpr/* /var/lib/dpr/identity.key')

describe('on a host with systemd', () => {
  let service: EchoService
  let configured: string

  beforeAll(async () => {
    host = await DebianHost.start(['rpm'], packages)
    await host.untilBooted()
    // RPM distributions do not have this program.
    host.run('rm /usr/bin/deb-systemd-invoke')
    service = await EchoService.start(host)
  })
  afterAll(async () => {
    service.stop()
    await host.stop()
  })

  it('the package requires the libraries of Node and libbpf by soname', () => {
    const required = host.run(`${RPM} --query --requires --package /mnt/${OLD}.rpm`)
    const libraries = new Set(required.match(/^lib[^(]+/gmu))
    const names = ['c.so.6', 'dl.so.2', 'elf.so.1', 'gcc_s.so.1', 'm.so.6', 'pthread.so.0', 'stdc++.so.6', 'z.so.1']
    expect(libraries).toEqual(new Set(names.map((name) => `lib${name}`)))
    // RHEL 9 has glibc 2.34, and openSUSE Leap 15 has 2.31.
    expect(Math.max(...required.match(/(?<=GLIBC_2\.)\d+/gu)!.map(Number))).toBe(28)
    expect(required.match(/^\/.*/gmu)?.filter((path) => path !== '/bin/sh')).toEqual([])
    expect(host.run(`${RPM} --query --provides --package /mnt/${OLD}.rpm`)).not.toContain('.so')
  })

  it('the first installation enables the units and prints the next steps', async () => {
    expect(await install(OLD)).toMatch(/dpr init[^]* systemctl start dpr {2}/u)
    expect(units('is-enabled')).toBe('enabled\nenabled\n')
    expect(await host.runAside(INIT)).toContain('systemctl start dpr')
    await host.runAside('systemctl start dpr')
    expect(await host.runAside('dpr token')).toMatch(/^dpr2\./mu)
    await service.connect()
    await untilPasses(() => expect(nonlocalBind()).toBe('1\n'))
    configured = identity()
  })

  it.each([
    ['an upgrade', NEW, '--upgrade'],
    ['a reinstallation', NEW, '--reinstall'],
    ['a downgrade', OLD, '--upgrade --oldpackage'],
  ])('%s restarts the daemon, and keeps the connection and the configuration', async (_, version, mode) => {
    const before = await host.status()
    expect(await install(version, mode)).toBe('')
    const after = daemon()
    expect(after.version).toBe(version)
    expect(after.pid).not.toBe(before.pid)
    await service.untilEchoing()
    expect(units('is-enabled')).toBe('enabled\nenabled\n')
    expect(units('is-active')).toBe('active\nactive\n')
    expect(identity()).toBe(configured)
    expect(host.run('ls /usr/lib/dpr')).toBe(`${version}\ncurrent\npackage\n`)
    // Each version has a file that the other lacks.
    expect(host.run('ls /usr/lib/dpr/current/only-in-*')).toBe(`/usr/lib/dpr/current/only-in-${version}\n`)
    expect(host.run(`${RPM} --verify --nodeps dpr`)).toBe('')
  })

  it('an upgrade restarts a disabled daemon that runs, and leaves it disabled', async () => {
    host.run('systemctl --quiet disable dpr')
    await install(NEW)
    expect(daemon().version).toBe(NEW)
    await service.untilEchoing()
    expect(units('is-enabled')).toBe('disabled\nenabled\n')
  })

  it('erasure reverts the host changes, and keeps only the configuration and the state', async () => {
    service.disconnect()
    expect(host.run('ip address show')).toContain(VIP)
    await host.runAside(`${RPM} --erase dpr`)
    expect(host.run('ip address show; nft list ruleset')).not.toMatch(/dpr|10\.1\.0\.101/u)
    expect(units('is-active')).toBe('inactive\ninactive\n')
    expect(nonlocalBind()).toBe('0\n')
    expect(identity()).toBe(configured)
    expect(host.run(`find /etc /usr /var -name '*dpr*' | grep -E '(/|_)dpr' | sort`)).toBe('/etc/dpr\n/var/lib/dpr\n')
  })

  it('a new installation starts the daemon with the kept configuration', async () => {
    expect(await install(OLD)).toBe('')
    expect(daemon().version).toBe(OLD)
    expect(identity()).toBe(configured)
  })

  it('an upgrade leaves a stopped daemon stopped', async () => {
    await host.runAside('systemctl stop dpr')
    await install(NEW)
    expect(host.run('dpr --version')).toContain(NEW)
    expect(units('is-active')).toBe('inactive\nactive\n')
  })
})

describe('on a host with a small disk, installed from the tarball', () => {
  beforeAll(async () => {
    host = await DebianHost.start(['rpm'], packages, { init: ['/bin/sleep', 'infinity'] })
    // The disk has no space for a second version: each takes 120 MB.
    host.run('mkdir /usr/lib/dpr; mount -t tmpfs -o mode=755,size=200m tmpfs /usr/lib/dpr')
    await host.runAside(`rpm2archive --nocompression - </mnt/${OLD}.rpm | tar -x; /usr/lib/dpr/package/host activate`)
  })
  afterAll(() => host.stop())

  it('without space for the package, the previous version stays', async () => {
    await expect(install(NEW)).rejects.toThrow('more space')
    expect(host.run('dpr --version')).toContain(`dpr ${OLD} `)
  })

  it('with enough space, the package replaces that version', async () => {
    host.run('mount -o remount,size=400m /usr/lib/dpr')
    expect(await install(NEW)).toBe('')
    expect(host.run('dpr --version')).toContain(NEW)
    expect(host.run('ls /usr/lib/dpr')).toBe(`${NEW}\ncurrent\npackage\n`)
  })
})
