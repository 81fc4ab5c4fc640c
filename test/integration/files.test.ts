/**
 * A node must keep serving when its files have unexpected owners or modes, including after an upgrade, and when its
 * disk is full. It reports each problem with the command that fixes it.
 */
import { execFileSync, spawn } from 'node:child_process'
import { chmodSync, chownSync, lchownSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it, onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import type { PolicyJson } from '../../node/base/schema/control-api.ts'
import { olderDaemon } from '../older-version.ts'
import { eventually } from '../patience.ts'
import { dprJson, logLines, startedNode, stopNode, SUPERVISED, type StartOptions, type TestDaemon } from './hosts.ts'
import { temporaryDirectory } from '../temporary.ts'

const NAME = `files${process.pid}`
const OUTSIDER = 4_711
const directory = temporaryDirectory('files')
let lab: Lab

beforeAll(async () => {
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 1, daemons: false, servers: false })
})
afterAll(() => labDown(NAME))

async function started(options: StartOptions): Promise<TestDaemon> {
  const daemon = await startedNode(lab, 'h1', options)
  onTestFinished(() => daemon.kill('SIGKILL'))
  return daemon
}

const ownId = async (): Promise<string> => (await lab.peers('h1')).find(({ self }) => self)!.id
const warnings = async (): Promise<string[]> => (await lab.status('h1')).warnings

it('an upgraded node keeps its identity when other users own its files, and ignores files that they planted', async () => {
  const { config, runtime, state } = lab.paths('h1')
  const key = join(state, '../../cluster.key')
  const older = await started({ wrapper: [...SUPERVISED, ...olderDaemon(join(directory, 'older'))] })
  const id = await ownId()
  await stopNode(older)

  chownSync(key, OUTSIDER, OUTSIDER)
  chownSync(state, OUTSIDER, OUTSIDER)
  chmodSync(runtime, 0o775)
  writeFileSync(join(runtime, 'drained.json'), '{}')
  lchownSync(join(runtime, 'drained.json'), OUTSIDER, OUTSIDER)
  for (const name of ['indices.json', 'served.json', 'control.sock', 'host.lock']) {
    rmSync(join(runtime, name), { force: true })
    symlinkSync(config, join(runtime, name))
    lchownSync(join(runtime, name), OUTSIDER, OUTSIDER)
  }

  const daemon = await started({ wrapper: SUPERVISED })
  expect(await ownId()).toBe(id)
  const said = (await warnings()).filter((text) => text.includes(directoryOf(state)))
  const commands = [`chown root ${key}`, `chown root ${state}`, `chmod go-w ${runtime}`]
  for (const command of commands) expect(said).toContainEqual(expect.stringMatching(new RegExp(`; ${command}$`, 'u')))
  const aside = readdirSync(runtime).filter((name) => name.includes('untrusted'))
  expect(aside).toHaveLength(5)
  expect(said).toContainEqual(
    expect.stringContaining(`${runtime} contains ${aside.toSorted().join(', ')}: quarantined`),
  )
  expect(said).toHaveLength(commands.length + 1)
  expect(logLines(lab, 'h1').filter(({ event }) => event === 'owners')).toHaveLength(said.length)
  const { stdout } = await lab.exec('h1', ['dpr', 'doctor', '--config', config])
  for (const command of commands) expect(stdout.replaceAll(/\s+/gu, ' ')).toContain(command)

  for (const command of commands) execFileSync('sh', ['-c', command])
  for (const name of aside) rmSync(join(runtime, name))
  await eventually('warnings that are mended', warnings, (left) => !left.some((text) => said.includes(text)))

  // The signal is the one that log rotation sends; it must open no port.
  const ports = async (): Promise<string> => (await lab.exec('h1', ['ss', '-Hltn'])).stdout
  const before = await ports()
  daemon.kill('SIGUSR1')
  await lab.status('h1')
  expect([await ports(), daemon.isRunning()]).toEqual([before, true])
  await stopNode(daemon, 'SIGINT')
})

it('a policy that could not be saved on a full disk is saved later and survives a restart', async () => {
  const { state } = lab.paths('h1')
  const script = 'mount -t tmpfs -o size=64k,mode=700 none "$1" && echo ready && exec sleep 600'
  const holder = spawn('unshare', ['-m', 'sh', '-c', script, 'sh', state], { stdio: ['ignore', 'pipe', 'inherit'] })
  onTestFinished(() => void holder.kill('SIGKILL'))
  await new Promise((resolve) => holder.stdout.once('data', resolve))
  const wrapper = ['nsenter', `--mount=/proc/${holder.pid}/ns/mnt`, `--wd=${directory}`, ...SUPERVISED]
  const daemon = await started({ wrapper })
  const filling = join(`/proc/${holder.pid}/root`, state, 'filling')
  expect(() => writeFileSync(filling, Buffer.alloc(1e6))).toThrow('ENOSPC')

  const { code, stderr } = await lab.exec('h1', ['dpr', 'policy', 'set', 'ring'])
  expect([code, stderr]).toEqual([24, expect.stringContaining('the policy is set, but could not be saved')])
  expect(await warnings()).toContainEqual(expect.stringContaining('settings.json (ENOSPC)'))
  rmSync(filling)
  await eventually('settings that are not kept', warnings, (left) => !left.join().includes('settings.json'))
  await stopNode(daemon, 'SIGKILL')

  const next = await started({ wrapper })
  expect((await dprJson<PolicyJson>(lab, 'h1', 'policy', 'show')).policy.name).toBe('ring')
  await stopNode(next, 'SIGINT')
})

function directoryOf(state: string): string {
  return join(state, '../..')
}
