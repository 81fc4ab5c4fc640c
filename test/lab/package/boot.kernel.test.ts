/** Tests dpr-boot.service with real systemd, and an nginx that binds only the VIPs. The tests share one host. */
import { copyFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { PROJECT } from '../../../lab/package/bundle.ts'
import type { Finding } from '../../../node/interfaces/doctor/check.ts'
import { untilPasses } from '../../patience.ts'
import { DebianHost } from './debian-host.ts'
import { VIP } from './echo-service.ts'
import { packVersions } from './packages.ts'

const TODAY = '9999.0.0'
const VIP6 = '2001:db8::101'
const NGINX = `include /etc/nginx/modules-enabled/*.conf; pid /run/nginx.pid; events {}
  stream { server {
    listen ${VIP}:80; listen [${VIP6}]:80; listen ${VIP}:5300 udp; listen [${VIP6}]:5300 udp; return "served\\n";
  } }`
const WITHOUT_BOOT_UNIT = "sed 's/ dpr-boot.service//'"
const SYSCTL_FILE = '/etc/sysctl.d/local.conf'

let files: string
let host: DebianHost

beforeAll(async () => {
  files = mkdtempSync(join(tmpdir(), 'dpr-boot-'))
  await packVersions(files, [TODAY])
  writeFileSync(join(files, 'nginx.conf'), NGINX)
  copyFileSync(join(PROJECT, 'docs/dpr-boot.service'), join(files, 'dpr-boot.service'))
  host = await DebianHost.start(['nginx'], files)
  await host.untilBooted()
  await install(TODAY)
  await host.runAside(`cp /mnt/nginx.conf /etc/nginx/
    dpr init --node-address 10.1.0.1 --published ${VIP},${VIP6} --services tcp/80,udp/5300 \
      --published-ranges 10.1.0.96/28,2001:db8::100/120
    sed -i 's/port: 80 /port: 80, check: { type: tcp } /' /etc/dpr/config.yaml`)
})
afterAll(async () => {
  await host.stop()
  rmSync(files, { recursive: true, force: true })
})

const install = (version: string): Promise<string> => host.runAside(`dpkg -i /mnt/${version}.deb`)
/** The archive has the same files as the package. */
const extract = (version: string): Promise<string> =>
  host.runAside(`dpkg-deb -x /mnt/${version}.deb /; /usr/lib/dpr/package/host activate`)
const sysctls = (): string => host.run('cat /proc/sys/net/ipv[46]/ip_nonlocal_bind').replaceAll('\n', '')
const untilSysctls = (values: string) => untilPasses(() => expect(sysctls()).toBe(values))
const nginxState = (): string => host.run('systemctl is-active nginx || true').trim()
const unitFiles = (): string => host.run(`find /etc /usr/lib/systemd -name 'dpr-boot*' -o -name dpr.service.wants`)

async function reboot(): Promise<void> {
  host = await host.powerCycle()
  host.run(`ip address add 2001:db8::1/64 dev eth0 nodad; ip netns add client; ip link set eth1 netns client
    ip -n client address add 10.1.0.9/24 dev eth1; ip -n client address add 2001:db8::9/64 dev eth1 nodad
    ip -n client link set eth1 up`)
  await untilPasses(() => expect(host.run('systemctl is-system-running || true')).toMatch(/^(running|degraded)\n/u))
}

async function expectServed(): Promise<void> {
  await host.runAside('dpr status --wait --timeout 2min')
  for (const target of [VIP, VIP6].flatMap((vip) => [`tcp/${vip}/80`, `udp/${vip}/5300`])) {
    const request = target.startsWith('udp') ? 'echo >&3;' : ''
    const client = `exec 3<>/dev/${target}; ${request} head -n 1 <&3`
    expect(await host.runAside(`nsenter --net=/run/netns/client timeout 60 bash -c '${client}'`)).toBe('served\n')
  }
}

async function doctor(): Promise<string> {
  const findings = JSON.parse(await host.runAside('dpr doctor --json 2>/dev/null || true')) as Finding[]
  const { status, found } = findings.find(({ check }) => check === 'boot')!
  return `${status}: ${found}`
}

it('without the unit, nginx fails at boot', async () => {
  host.run('systemctl mask dpr-boot')
  await reboot()
  expect(nginxState()).toBe('failed')
})

it('the unit runs even with a dpr.service that does not name it, and nginx serves after a reboot', async () => {
  host.run(
    `systemctl unmask dpr-boot; ${WITHOUT_BOOT_UNIT} /usr/lib/systemd/system/dpr.service >/etc/systemd/system/dpr.service`,
  )
  await install(TODAY)
  await untilSysctls('11')
  await reboot()
  expect(nginxState()).toBe('active')
  await expectServed()
  expect(await doctor()).toMatch(/^ok: dpr-boot/u)
})

it('nginx restarts after dpr node stop, while the VIPs are not local', async () => {
  await host.runAside('dpr node stop --no-drain || true; systemctl restart nginx')
  expect(host.run('ip address; ip route show table all')).not.toMatch(/[.:]101\b/u)
})

it('the doctor warns if the unit will not run, and the unit also runs while dpr.service is disabled', async () => {
  host.run('systemctl mask dpr-boot')
  expect(await doctor()).toMatch(/^warning: .* is masked/u)
  host.run('systemctl unmask dpr-boot; rm /etc/systemd/system/dpr.service; systemctl disable dpr')
  expect(await doctor()).toMatch(/^ok: dpr-boot/u)
  await reboot()
  expect(nginxState()).toBe('active')
})

it('an invalid configuration fails only the daemon', async () => {
  host.run('systemctl enable dpr; echo "typo: 1" >>/etc/dpr/config.yaml')
  await reboot()
  expect(host.run('systemctl --failed --plain --no-legend')).toMatch(/^dpr\.service .*\n$/u)
  expect(nginxState()).toBe('active')
  host.run('sed -i /^typo/d /etc/dpr/config.yaml')
})

it('a reinstallation keeps the sysctls', async () => {
  await install(TODAY)
  expect(sysctls()).toBe('11')
})

it("the unit keeps the operator's 0, and a removal reverts the sysctls", async () => {
  await host.runAside('dpkg -r dpr')
  host.run(`echo net.ipv6.ip_nonlocal_bind=0 >${SYSCTL_FILE}; echo 0 >/proc/sys/net/ipv6/ip_nonlocal_bind`)
  await install(TODAY)
  await host.runAside('systemctl start dpr-boot')
  expect(sysctls()).toBe('10')
  await host.runAside(`dpkg -r dpr; rm ${SYSCTL_FILE}`)
  expect(sysctls()).toBe('00')
  expect(unitFiles()).toBe('')
})

it('without a package, the daemon adds a missing unit', async () => {
  await host.runAside(`dpkg-deb -x /mnt/${TODAY}.deb /opt/new
    mv /opt/new/usr/lib/dpr/package /opt/dpr; mkdir /opt/dpr/docs; ln -s /opt/dpr/cli/dpr /usr/local/bin/dpr
    ${WITHOUT_BOOT_UNIT} /opt/new/usr/lib/systemd/system/dpr.service | sed s,/usr/bin/,/usr/local/bin/, >/etc/systemd/system/dpr.service
    cp /mnt/dpr-boot.service /opt/dpr/docs/; rm -r /opt/new; systemctl enable --now dpr`)
  await untilSysctls('11')
  await reboot()
  expect(nginxState()).toBe('active')
})

it('the archive replaces that unit', async () => {
  host.run('rm /usr/local/bin/dpr /etc/systemd/system/dpr.service')
  await extract(TODAY)
  expect(unitFiles()).not.toContain('/etc/')
})
