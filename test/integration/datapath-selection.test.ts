/**
 * Datapath selection. The default is the eBPF datapath. If the host cannot run it, the daemon falls back to the TUN
 * datapath and `dpr status` shows the reason. Connections must survive a switch. h1 serves locally, and h2 redirects
 * everything to h1.
 */
import { constants } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import { goOn, openFlows } from './long-lived-flows.ts'
import {
  agreed,
  answerFrom,
  logLines,
  serversAnswer,
  startedNode,
  stopNode,
  writeConfig,
  type TestDaemon,
} from './hosts.ts'
import { eventually } from '../patience.ts'

const NAME = `engines${process.pid}`
const { EPERM, ENOSYS } = constants.errno
const SUPERVISED = ['env', 'DPR_SUPERVISED=1']
const HOSTS = ['h1', 'h2'] as const
type Host = (typeof HOSTS)[number]

let lab: Lab
const daemons: Partial<Record<Host, TestDaemon>> = {}

beforeAll(async () => {
  const policies = { h1: { name: 'local' }, h2: { name: 'router', slowStartMs: 0 } }
  const overrides = Object.fromEntries(HOSTS.map((host) => [host, { policy: policies[host], datapath: {} }]))
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 2, daemons: false, overrides })
  await serversAnswer(lab)
})
afterAll(() => labDown(NAME))

/** Starts a daemon, or starts it again, with this in the configuration's `datapath`. */
async function restarted(host: Host, datapath: object, wrapper: readonly string[] = []): Promise<void> {
  const before = daemons[host]
  if (before !== undefined) expect(await stopNode(before)).toEqual({ code: 0, signal: null })
  const config = writeConfig(lab, host, join(lab.paths(host).state, '..', `${host}.yaml`), { datapath })
  daemons[host] = await startedNode(lab, host, { config, wrapper: [...SUPERVISED, ...wrapper] })
}

/** Wrapper that runs its command with a file system of its own, in which this file is empty. */
function without(path: string): string[] {
  return ['unshare', '-m', 'sh', '-c', `mount --bind /dev/null ${path} && exec "$@"`, 'sh']
}

const refusing = (errno: number) => [process.execPath, join(import.meta.dirname, 'without-bpf-main.ts'), `${errno}`]

describe('automatic datapath selection', () => {
  it.each<[string, readonly string[], object, string | null, string]>([
    ['eBPF by default', [], {}, null, ''],
    [
      'without the eBPF capabilities',
      ['setpriv', '--bounding-set=-bpf,-perfmon,-sys_admin', '--inh-caps=-all'],
      {},
      'this process lacks CAP_BPF and CAP_PERFMON',
      'run the daemon with CAP_BPF and CAP_PERFMON',
    ],
    ['when seccomp blocks BPF', refusing(EPERM), {}, 'a seccomp filter blocks bpf(2)', 'allow bpf(2)'],
    [
      'on a kernel without BPF',
      [...without('/proc/sys/kernel/unprivileged_bpf_disabled'), ...refusing(ENOSYS)],
      {},
      'this kernel has no BPF',
      'CONFIG_BPF_SYSCALL',
    ],
    ['with several workers', [], { workers: 2 }, 'datapath.workers is 2', 'nothing needs to be done'],
  ])('%s', async (_name, wrapper, datapath, reason, remedy) => {
    await restarted('h1', datapath, wrapper)
    const status = await lab.status('h1')
    await eventually(
      'who answers at h1',
      () => answerFrom(lab, lab.host('h1').published[0]!),
      (from) => from === 'h1',
    )
    if (reason === null) {
      expect(status).toMatchObject({ datapath: 'bpf', hook: 'tc', datapathReason: null })
      return
    }
    expect(status).toMatchObject({ datapath: 'tun', hook: null, workers: { count: 'workers' in datapath ? 2 : 1 } })
    expect(status.datapathReason).toContain(reason)
    expect(status.datapathReason).toContain(remedy)
    const told = logLines(lab, 'h1').findLast(({ event }) => event === 'engine')
    expect(told?.['reason']).toContain(reason)
    const { stdout } = await lab.exec('h1', ['dpr', 'status'])
    expect(stdout).toMatch(/^eBPF datapath +off: .*; /mu)
  })
})

it('switching datapaths loses no connection, on either the backend node or the entry node', async () => {
  for (const host of HOSTS) await restarted(host, { engine: 'tun' })
  await agreed(lab, HOSTS)
  const p2 = lab.host('h2').published[0]!
  await eventually(
    'who answers at h2',
    () => answerFrom(lab, p2),
    (from) => from === 'h1',
  )
  const flows = [openFlows(lab, lab.host('h1').published[0]!), openFlows(lab, p2)]
  await Promise.all(flows.map(goOn))
  expect(Object.keys(flows[1]!.latest()!.byHost)).toEqual(['h1'])
  for (const datapath of ['auto', 'tun'] as const) {
    for (const host of HOSTS) {
      await restarted(host, { engine: datapath })
      expect((await lab.status(host)).datapath).toBe(datapath === 'tun' ? 'tun' : 'bpf')
      await Promise.all(flows.map(goOn))
      await agreed(lab, HOSTS)
    }
  }
  await Promise.all(flows.map((held) => held.stop()))
})
