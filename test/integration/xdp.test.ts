/**
 * The eBPF datapath in native XDP mode. On a veth, XDP_TX works only if the peer device polls, which GRO enables, and
 * only for packets with full checksums. The lab is configured that way to behave like physical NICs.
 */
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { untilConverged, logLines, settledStatus, sh, untilStatus, writeConfig } from './hosts.ts'
import { countNames, NGINX_SERVER, serverFile, sha256, upload } from './nginx.ts'
import { eventually } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'

const name = `xdp${process.pid}`
const HOSTS = ['h1', 'h2', 'h3']
const ADDRESS = '10.1.0.101'
const directory = temporaryDirectory('xdp')
const PASS = `__attribute__((section("xdp"), used)) int pass(void *context) { return 2; }
  __attribute__((section("license"), used)) char LICENSE[] = "Apache-2.0";`
const WITHOUT_ADMIN = ['setpriv', '--bounding-set=-sys_admin']
let lab: Lab

const programOn = async (host: string): Promise<string> =>
  /prog\/xdp id \d+ name (\S+)/.exec(await sh(lab, host, 'ip link show eth0'))?.[1] ?? 'none'

/** Waits until h1 steers, and its driver has this program. */
async function driverHas(program: string): Promise<void> {
  await untilConverged(lab, HOSTS)
  await eventually(
    program,
    () => programOn('h1'),
    (there) => there === program,
  )
}

beforeAll(async () => {
  const datapath = { engine: 'bpf', hook: 'xdp' }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { datapath }]))
  const shape = { segments: 1, hostsPerSegment: 3, policy: 'router', server: NGINX_SERVER } as const
  lab = await labUp({ ...shape, name, overrides, daemons: false })
  const each = (commands: string) => `for device in $(ls /sys/class/net | grep -v lo); do ${commands}; done`
  await sh(lab, 'switch', each('ethtool -K $device gro on; ethtool -K $device tx off || true'))
  for (const node of ['client', 'router', ...HOSTS]) await sh(lab, node, each('ethtool -K $device tx off'))
  // h3 has somebody else's program in its driver, which passes everything.
  const object = join(directory, 'pass.o')
  execFileSync('clang', ['-target', 'bpf', '-O2', '-g', '-x', 'c', '-c', '-', '-o', object], { input: PASS })
  await sh(lab, 'h3', `ip link set dev eth0 xdpdrv obj ${object} sec xdp`)
  for (const host of HOSTS) await lab.startDaemon(host)
  await untilConverged(lab, HOSTS)
})
afterAll(() => labDown(name))

it('attaches a detached XDP program again', async () => {
  await driverHas('dpr_xdp')
  await sh(lab, 'h1', 'ip link set dev eth0 xdpdrv off')
  await driverHas('dpr_xdp')
})

it('forwards with XDP, and reports it in status', async () => {
  await driverHas('dpr_xdp')
  expect(await lab.status('h1')).toMatchObject({ datapath: 'bpf', hook: 'xdp' })
  await eventually(
    'both peers serve',
    () => countNames(lab, ADDRESS, 6),
    (names) => 'h2' in names && 'h3' in names,
  )
  const path = join(directory, 'up')
  const body = randomBytes(3_000_000)
  writeFileSync(path, body)
  const before = await settledStatus(lab, 'h1')
  const host = await upload(lab, ADDRESS, path, 'up')
  expect(sha256(serverFile(lab, host, 'up'))).toBe(sha256(body))
  const after = await settledStatus(lab, 'h1')
  const sent = after.packets.mac - before.packets.mac
  expect(sent).toBeGreaterThan(2_000)
  expect(after.events['packetsBypassed']! - before.events['packetsBypassed']!).toBeGreaterThanOrEqual(sent - 5)
})

it('keeps its flows after a crash, with only the capabilities of the systemd unit', async () => {
  const unit = readFileSync(join(import.meta.dirname, '../../docs/dpr.service'), 'utf8')
  const rights = [...unit.matchAll(/CAP_([A-Z_]+)/gu)].map(([, right]) => `+${right!.toLowerCase()}`)
  expect(rights).toContain('+net_admin')
  await lab.killDaemon('h1')
  const linesBefore = logLines(lab, 'h1').length
  await lab.startDaemon('h1', ['setpriv', `--bounding-set=-all,${rights.join(',')}`])
  await driverHas('dpr_xdp')
  const since = logLines(lab, 'h1').slice(linesBefore)
  expect(since.find(({ event }) => event === 'programs')).toMatchObject({ continued: true })
  expect(since.filter(({ level }) => level === 'error')).toEqual([])
  expect(await lab.status('h1')).toMatchObject({ datapath: 'bpf', hook: 'xdp' })
})

it('recognizes its XDP program without CAP_SYS_ADMIN: the next daemon replaces it, and a stop detaches it', async () => {
  const number = async () => Number(/prog\/xdp id (\d+)/.exec(await sh(lab, 'h1', 'ip link show eth0'))?.[1])
  const before = await number()
  await lab.killDaemon('h1')
  await lab.startDaemon('h1', WITHOUT_ADMIN)
  await driverHas('dpr_xdp')
  await eventually('a program of its own', number, (there) => there > before)
  expect(await lab.status('h1')).toMatchObject({ datapath: 'bpf', hook: 'xdp' })
  await sh(lab, 'h1', 'dpr node stop --no-drain')
  await eventually(
    'an empty driver',
    () => programOn('h1'),
    (program) => program === 'none',
  )
})

it.each([
  { datapath: { engine: 'bpf', hook: 'tc' }, rights: [] },
  { datapath: { engine: 'tun' }, rights: WITHOUT_ADMIN },
])('detaches from XDP when switched to $datapath, $rights', async ({ datapath, rights }) => {
  const { config } = lab.paths('h1')
  writeConfig(lab, 'h1', config, { datapath: { engine: 'bpf', hook: 'xdp' } })
  await lab.restartDaemon('h1')
  await driverHas('dpr_xdp')
  // The daemon is killed, since an orderly end would take the program off, whatever comes next.
  await lab.killDaemon('h1')
  expect(await programOn('h1')).toBe('dpr_xdp')
  writeConfig(lab, 'h1', config, { datapath })
  await lab.startDaemon('h1', rights)
  await driverHas('none')
})

it('leaves a third-party XDP program attached, and falls back to tc', async () => {
  await untilStatus(lab, 'h3', ({ steering }) => steering === 'on')
  expect(await programOn('h3')).toBe('pass')
  expect(await lab.status('h3')).toMatchObject({ datapath: 'bpf', hook: 'tc' })
})

it('detaches its XDP program on stop', async () => {
  await sh(lab, 'h2', 'dpr node stop --no-drain')
  await eventually(
    'program',
    () => programOn('h2'),
    (program) => program === 'none',
  )
  await sh(lab, 'h3', 'dpr node stop --no-drain')
  expect(await programOn('h3')).toBe('pass')
})
