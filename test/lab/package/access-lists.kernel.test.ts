/** An excluded client keeps connecting to a node IP while real systemd stops, restarts and reboots the host. */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { PROJECT } from '../../../lab/package/bundle.ts'
import { eventually, untilPasses } from '../../patience.ts'
import { DebianHost } from './debian-host.ts'
import { packVersions } from './packages.ts'

const [NETWORK, CLIENTS] = [`lists${process.pid}`, `lists${process.pid}-clients`]
const [NODE, OFFICE, EXCLUDED] = ['10.1.0.1', '10.1.0.9', '10.1.0.20']
const CONFIG = `name: web-1
nodeAddress: ${NODE}
publishNodeAddress: true
publishedRanges: []
encryption: none
datapath: { engine: tun }
services: [{ protocol: tcp, port: 80, allow: [${OFFICE}] }]
`
/** The server starts before the daemon, and delays the shutdown after the daemon has stopped. */
const SERVER = `[Unit]
After=network.target
Before=dpr.service
[Service]
ExecStart=perl -MIO::Socket -e 'my $$s = IO::Socket::INET->new(LocalPort => 80, Listen => 99, Reuse => 1); 1 while $$s->accept'
ExecStop=sh -c 'touch /mnt/stopping; sleep infinity'
TimeoutStopSec=infinity
[Install]
WantedBy=multi-user.target
`
/** Prints the source of each connection that is accepted. */
const CLIENT = `setInterval(() => { for (const localAddress of ['${EXCLUDED}', '${OFFICE}']) {
  const socket = require('node:net').connect({ host: '${NODE}', port: 80, localAddress, timeout: 900 })
  socket.on('connect', () => console.log(localAddress)).on('timeout', () => socket.destroy()).on('error', () => {})
} }, 25)`

const served = { [OFFICE]: 0, [EXCLUDED]: 0 }
const sh = (script: string) => execFileSync('sh', ['-ec', script])
let files: string
let host: DebianHost
let client: ChildProcess | undefined

beforeAll(async () => {
  files = mkdtempSync(join(tmpdir(), 'dpr-lists-'))
  await packVersions(files, ['9999.0.0'])
  writeFileSync(join(files, 'config.yaml'), CONFIG)
  writeFileSync(join(files, 'web.service'), SERVER)
  sh(`ip netns add ${NETWORK}; ip netns add ${CLIENTS}; ip -n ${NETWORK} link add eth0 type veth peer name eth0 netns ${CLIENTS}
    ip -n ${NETWORK} address add ${NODE}/24 dev eth0; for a in ${OFFICE} ${EXCLUDED}; do ip -n ${CLIENTS} address add $a/24 dev eth0; done
    for n in ${NETWORK} ${CLIENTS}; do ip -n $n link set lo up; ip -n $n link set eth0 up; done`)
  host = await DebianHost.start(['bookworm'], files, { network: NETWORK })
  await host.untilBooted()
  await host.runAside(`dpkg -i /mnt/9999.0.0.deb; dpr init --key-only; cp /mnt/config.yaml /etc/dpr/
    cp /mnt/web.service /etc/systemd/system/; systemctl enable --now nftables web; dpr config check; systemctl start dpr`)
  client = spawn('ip', ['netns', 'exec', CLIENTS, process.execPath, '-e', CLIENT])
  createInterface(client.stdout!).on('line', (source) => served[source]!++)
})
afterAll(async () => {
  client?.kill()
  await host.stop()
  sh(`ip netns delete ${NETWORK}; ip netns delete ${CLIENTS}`)
  rmSync(files, { recursive: true, force: true })
})

async function untilServed(source: string): Promise<void> {
  const wanted = served[source]! + 20
  await eventually(
    `connections from ${source}`,
    () => served[source]!,
    (count) => count > wanted,
  )
}

async function expectExcluded(): Promise<void> {
  await untilServed(OFFICE)
  expect(served[EXCLUDED]).toBe(0)
}

async function powerCycle(): Promise<void> {
  // The network namespace outlives the host, but a real kernel forgets its rules.
  sh(`ip -n ${NETWORK} link set eth0 down; ip netns exec ${NETWORK} nft flush ruleset`)
  host = await host.powerCycle()
  sh(`ip -n ${NETWORK} link set eth0 up`)
}

it('the daemon restores the table after a flush', async () => {
  host.run('nft flush ruleset')
  await untilPasses(() => expect(host.run('nft list tables')).toContain('dpr_access'))
})

it.each(['kill --signal KILL', 'stop', 'start'])('the list holds through systemctl %s', async (action) => {
  await host.runAside(`systemctl ${action} dpr`)
  await expectExcluded()
})

it('the list holds through dpr node stop, and through a reboot while dpr.service is disabled', async () => {
  expect(await host.runAside('dpr node stop --no-drain || true; systemctl disable dpr')).toContain(
    'lists stay in force',
  )
  await expectExcluded()
  await powerCycle()
  await expectExcluded()
  expect(host.run('systemctl is-active dpr || true')).toBe('inactive\n')
  await host.runAside('systemctl enable --now dpr')
})

it('the list holds through a reboot with a broken file and nftables.service', async () => {
  // nftables.service flushes the ruleset after the boot unit, as on distributions that start it after sysinit.target.
  host.run(`echo '[' >>/etc/dpr/config.yaml; mkdir /etc/systemd/system/nftables.service.d
    printf '[Unit]\\nAfter=dpr-boot.service\\nBefore=web.service\\n' >/etc/systemd/system/nftables.service.d/late.conf
    systemctl daemon-reload; systemctl --no-block start reboot.target`)
  await eventually('the shutdown', () => existsSync(join(files, 'stopping')), Boolean)
  await expectExcluded()
  await powerCycle()
  await untilPasses(() => expect(host.run('systemctl is-active dpr || true')).toBe('failed\n'))
  await expectExcluded()
  expect(await host.runAside('dpr doctor || true')).toContain('access lists stay in force')
})

it('a list that a reload has widened admits the client without a daemon', async () => {
  await host.runAside('cp /mnt/config.yaml /etc/dpr/; systemctl start dpr')
  await expectExcluded()
  await host.runAside(`sed -i s,${OFFICE},10.1.0.0/24, /etc/dpr/config.yaml; dpr node reload; systemctl stop dpr`)
  await untilServed(EXCLUDED)
})

it('uninstalling lifts the list', async () => {
  expect(await host.runAside('systemctl start dpr; dpkg -r dpr')).toContain('access lists are lifted')
  expect(host.run('nft list tables')).not.toContain('dpr')
})

it("the manual's boot unit for a container installs the list before the servers", async () => {
  const manual = readFileSync(join(PROJECT, 'docs/docker.md'), 'utf8')
  const steps = /docker cp dpr:[^]*?enable dpr-boot/u.exec(manual)![0]
  // The image has the same files as the package.
  await host.runAside(`dpkg-deb -x /mnt/9999.0.0.deb /opt/image; cp /mnt/config.yaml /etc/dpr/
    ${steps.replaceAll('docker cp dpr:', 'cp -a /opt/image')}; systemctl start dpr-boot`)
  // Pending lines of the client come from the time without a list.
  await untilPasses(async () => {
    served[EXCLUDED] = 0
    await expectExcluded()
  })
  await powerCycle()
  await expectExcluded()
})
