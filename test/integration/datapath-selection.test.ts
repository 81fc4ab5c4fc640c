/**
 * Datapath selection. The default is the eBPF datapath. If the host cannot run it, the daemon falls back to the TUN
 * datapath and `dpr status` shows the reason.
 */
import { constants } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp } from '../../lab/up.ts'
import {
  logLines,
  serversAnswer,
  startedNode,
  stopNode,
  SUPERVISED,
  untilAnswerFrom,
  writeConfig,
  type TestDaemon,
} from './hosts.ts'

const NAME = `engines${process.pid}`
const { EPERM, ENOSYS } = constants.errno

let lab: Lab
let daemon: TestDaemon | undefined

beforeAll(async () => {
  const overrides = { h1: { policy: { name: 'local' }, datapath: {} } }
  lab = await labUp({ name: NAME, segments: 1, hostsPerSegment: 1, daemons: false, overrides })
  await serversAnswer(lab)
})
afterAll(() => labDown(NAME))

/** Starts or restarts the daemon of h1 with this `datapath` configuration. */
async function restarted(datapath: object, wrapper: readonly string[]): Promise<void> {
  if (daemon !== undefined) expect(await stopNode(daemon)).toEqual({ code: 0, signal: null })
  const config = writeConfig(lab, 'h1', join(lab.paths('h1').state, '..', 'h1.yaml'), { datapath })
  daemon = await startedNode(lab, 'h1', { config, wrapper: [...SUPERVISED, ...wrapper] })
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
    await restarted(datapath, wrapper)
    const status = await lab.status('h1')
    await untilAnswerFrom(lab, lab.host('h1').published[0]!, 'h1')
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
