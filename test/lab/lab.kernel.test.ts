/** Tests labs in real namespaces: they work, teardown removes everything, and unrelated resources are untouched. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { run } from '../../lab/command.ts'
import { LabError } from '../../lab/errors.ts'
import { isAlive, namespaceNames, processRef, type ProcessRef } from '../../lab/processes.ts'
import { labDirectory, type LabState } from '../../lab/files.ts'
import { labProcesses, leftovers } from '../../lab/teardown.ts'
import { labDown, labOpen, labUp } from '../../lab/up.ts'
import { untilPasses } from '../patience.ts'
import { answering, bareLab, uniqueName } from './labs.ts'

/** Devices that only a lab has, seen in the machine's own network. */
async function strayLinks(): Promise<string[]> {
  const links = JSON.parse((await run(['ip', '-j', 'link'])).stdout) as { ifname: string }[]
  return links.map(({ ifname }) => ifname).filter((name) => /^(?:h\d|br-[a-h]|rt-[a-h]|lan-[a-h]|client)$/.test(name))
}

test('up and down, twice: works each time, leaves no namespace, process, file or link', async () => {
  const name = uniqueName()
  for (const round of [1, 2]) {
    const lab = await bareLab({ name, segments: 2, hostsPerSegment: 2 })
    await answering(lab)
    const processes = labProcesses(name)
    expect(processes.length, `round ${round}`).toBeGreaterThanOrEqual(4)
    expect(await strayLinks()).toEqual([])
    expect(namespaceNames().filter((namespace) => namespace.includes(name))).toHaveLength(7)
    await lab.down()
    expect(leftovers(name, processes)).toEqual([])
    await lab.down()
  }
})

test('two concurrent labs use the same addresses and are isolated', async () => {
  const [one, two] = await Promise.all([bareLab(), bareLab()])
  await Promise.all([answering(one), answering(two)])
  const pids = [one, two].flatMap((lab) => lab.toJSON().hosts.map((host) => host.serverPid))
  expect(new Set(pids).size).toBe(4)
  await one.down()
  await answering(two)
  expect(labOpen(two.name).toJSON()).toEqual(two.toJSON())
})

test('the name of a running lab is rejected, and a dead lab is replaced', async () => {
  const lab = await bareLab()
  await expect(labUp({ name: lab.name, daemons: false })).rejects.toMatchObject({ code: 'E_LAB_EXISTS' })
  await answering(lab)
  for (const host of lab.hosts) await lab.killServer(host.name)
  expect(() => labOpen(lab.name)).toThrow(LabError)
  await answering(await bareLab({ name: lab.name }))
})

test('an interrupted start leaves nothing', async () => {
  const name = uniqueName()
  const start = labUp({ name, daemons: false, signal: AbortSignal.abort() })
  await expect(start).rejects.toMatchObject({ code: 'E_LAB_INTERRUPTED' })
  expect(leftovers(name, [])).toEqual([])
})

test('down never kills a process that reuses a recorded PID', async () => {
  const lab = await bareLab()
  const outsider = spawn('sleep', ['60'])
  onTestFinished(() => void outsider.kill('SIGKILL'))
  await once(outsider, 'spawn')
  const file = join(labDirectory(lab.name), 'state.json')
  const state = JSON.parse(readFileSync(file, 'utf8')) as LabState
  state.servers['h9'] = { pid: outsider.pid!, startTicks: '1' }
  writeFileSync(file, JSON.stringify(state))
  await labDown(lab.name)
  expect(isAlive(processRef(outsider.pid!)!)).toBe(true)
})

test('a custom server command gets the host environment, and its children exit with the lab', async () => {
  const server =
    'echo $DPR_HOST $DPR_ADDRESS $DPR_PUBLISHED $DPR_PORT >$DPR_DIR/env; sleep 300 & trap "" TERM; sleep 300'
  const lab = await bareLab({ server })
  const file = join(lab.paths('h2').work, 'env')
  await untilPasses(() => expect(existsSync(file) ? readFileSync(file, 'utf8') : '').toContain('\n'))
  expect(readFileSync(file, 'utf8')).toBe('h2 10.2.0.1 10.2.0.101 80\n')
  let processes: ProcessRef[] = []
  await untilPasses(() => {
    processes = labProcesses(lab.name)
    expect(processes.length).toBeGreaterThanOrEqual(6)
  })
  await lab.down()
  expect(processes.filter(isAlive)).toEqual([])
})

test('a disconnected host is unreachable until its port is up again, and other hosts are unaffected', async () => {
  const lab = await bareLab()
  await answering(lab)
  const get = async (host: string, seconds: number) =>
    (await lab.exec('client', ['curl', '-s', '-m', `${seconds}`, `http://${lab.host(host).address}/`])).stdout.trim()
  await lab.killHost('h2')
  expect([await get('h1', 10), await get('h2', 1)]).toEqual(['h1', ''])
  await lab.restoreHost('h2')
  await untilPasses(async () => expect(await get('h2', 2)).toBe('h2'))
})

test('a rate-limited link has the configured rate', async () => {
  const lab = await bareLab({ segments: 1, linkMbit: 20 })
  await answering(lab)
  const url = 'http://10.1.0.1/bytes?n=5000000'
  const curl = ['curl', '-s', '-o', '/dev/null', '-w', '%{speed_download}', url]
  const mbit = (Number((await lab.exec('client', curl)).stdout) * 8) / 1e6
  expect(mbit).toBeGreaterThan(1)
  expect(mbit).toBeLessThan(24)
})

test('hosts have kernel defaults and no IPv6, and reach other segments', async () => {
  const lab = await bareLab()
  const { stdout } = await lab.exec('h1', [
    'sh',
    '-c',
    'ip -o addr show dev eth0; sysctl -n net.ipv4.conf.all.rp_filter',
  ])
  expect(stdout).toContain('10.1.0.1/24')
  expect(stdout).not.toContain('inet6')
  expect(stdout.trimEnd().endsWith('0')).toBe(true)
  await answering(lab)
  expect((await lab.exec('h1', ['curl', '-s', 'http://10.2.0.1/'])).stdout).toBe('h2\n')
})

test('`dpr lab exec` passes through the command, output and exit code; `dpr lab status` lists the hosts', async () => {
  const lab = await bareLab()
  const dpr = join(import.meta.dirname, '..', '..', 'cli', 'dpr')
  const result = await run([dpr, 'lab', 'exec', '--name', lab.name, 'h2', '--', 'sh', '-c', 'echo $DPR_SOCKET; exit 7'])
  expect(result).toMatchObject({ code: 7, stdout: `${lab.paths('h2').socket}\n` })
  const words = ['echo', 'h2', 'a', 'b', 'a', '--', 'b']
  expect(await run([dpr, 'lab', 'exec', '--name', lab.name, 'h2', '--', ...words])).toMatchObject({
    stdout: `${words.slice(1).join(' ')}\n`,
  })
  const status = await run([dpr, 'lab', 'status', '--name', lab.name, '--json'])
  expect(JSON.parse(status.stdout)).toMatchObject({ name: lab.name, hosts: [{ name: 'h1' }, { name: 'h2' }] })
  const unknown = await run([dpr, 'lab', 'exec', '--name', lab.name, 'h3', '--', 'true'])
  expect(unknown.code).not.toBe(0)
  expect(unknown.stderr).toContain('E_LAB_NODE')
})
