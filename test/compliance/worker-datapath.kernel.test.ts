import { execFileSync } from 'node:child_process'
import { expect, it } from 'vitest'
import { Programs } from '../../datapath/kernel/programs.ts'
import { parseMac } from '../../system/ip/bytes.ts'
import { WorkerDatapath, type WorkerDatapathOptions } from '../../datapath/tun/worker-datapath.ts'
import { SELF } from '../../lab/harness/core-harness.ts'
import { parseIpv4 } from '../../system/ip/ip-text.ts'
import { untilPasses } from '../patience.ts'
import { complianceSnapshot, datapathCompliance, flowOf } from './datapath-suite.ts'
import { enterOwnNetworkNamespace } from '../../lab/harness/own-namespace.ts'

enterOwnNetworkNamespace()
execFileSync('ip', ['link', 'set', 'lo', 'up'])
execFileSync('ip', ['link', 'add', 'eth0', 'type', 'veth', 'peer', 'name', 'peer0'])
for (const name of ['eth0', 'peer0']) execFileSync('ip', ['link', 'set', name, 'up'])
const link = (
  JSON.parse(execFileSync('ip', ['-j', 'link', 'show', 'eth0'], { encoding: 'utf8' })) as {
    ifindex: number
    address: string
  }[]
)[0]!

function options(changes: Partial<WorkerDatapathOptions> = {}): WorkerDatapathOptions {
  return {
    device: 'dpr0',
    links: [{ name: 'eth0', ifindex: link.ifindex, mac: parseMac(link.address), address: parseIpv4('10.1.0.1') }],
    flowTableEntries: 1_024,
    hashKey: new Uint8Array(16),
    announce: { scheduleMs: [0, 200, 1_000, 3_000], everyMs: 5_000 },
    ...changes,
  }
}

/** Maps of the programs in the kernel, which are on no interface here. */
function programs(): Partial<WorkerDatapathOptions> {
  return new Programs({ flowTableEntries: 1_024, log: { warn: () => undefined } }).open()
}

const hasDevice = (name: string): boolean =>
  execFileSync('ip', ['-o', 'link'], { encoding: 'utf8' }).includes(` ${name}: `)

datapathCompliance('tun', () => new WorkerDatapath(options()))
datapathCompliance('tun, 3 workers', () => new WorkerDatapath(options({ workers: 3 })))
datapathCompliance('bpf', () => new WorkerDatapath(options(programs())))

it('removes its device when it closes', async () => {
  const datapath = new WorkerDatapath(options())
  await datapath.open()
  expect(hasDevice('dpr0')).toBe(true)
  await datapath.close()
  expect(hasDevice('dpr0')).toBe(false)
})

it('reports that the device is in use and leaves nothing behind', async () => {
  const first = new WorkerDatapath(options())
  const second = new WorkerDatapath(options())
  await first.open()
  await expect(second.open()).rejects.toMatchObject({
    code: 'E_ENGINE',
    message: expect.stringMatching(/dpr0 already exists/),
  })
  await first.close()
  await second.open()
  await second.close()
})

it('reports which socket could not be opened when the interface is gone', async () => {
  const datapath = new WorkerDatapath(options({ links: [{ ...options().links[0]!, ifindex: 9_999 }] }))
  await expect(datapath.open()).rejects.toMatchObject({
    code: 'E_ENGINE',
    message: expect.stringMatching(/interface 9999/),
  })
  expect(hasDevice('dpr0')).toBe(false)
})

it('reports the number of workers', async () => {
  const datapath = new WorkerDatapath(options({ workers: 3 }))
  await datapath.open()
  expect(datapath.workers()).toEqual({ count: 3 })
  await datapath.close()
})

it.each([0, 65, 1.5])('rejects %s workers', (workers) => {
  expect(() => new WorkerDatapath(options({ workers }))).toThrow(RangeError)
})

it('falls back to one worker if the kernel rejects the eBPF program, and reports why', () => {
  const script = new URL('one-worker-main.ts', import.meta.url).pathname
  const withoutBpf = ['--bounding-set=-bpf,-sys_admin', process.execPath, script]
  const said: unknown = JSON.parse(execFileSync('setpriv', withoutBpf, { encoding: 'utf8' }))
  expect(said).toEqual({
    workers: { count: 1, reason: expect.stringMatching(/dpr_queue.*lacks CAP_BPF/) },
    hasDevice: true,
  })
})

it('fails once, as a whole, when one worker fails', async () => {
  // A local flow is to be told to a map that is not there: fatal, and only the client's worker has it.
  const datapath = new WorkerDatapath(options({ workers: 3, bypass: { flows: 999_999, counter: 999_999 } }))
  const failures: Error[] = []
  datapath.onFailure((error) => failures.push(error))
  await datapath.open()
  datapath.publish(complianceSnapshot(1))
  await datapath.importFlows([flowOf(1, SELF)])
  await untilPasses(() => expect(failures).toHaveLength(1), { everyMs: 5 })
  expect(failures[0]).toMatchObject({
    code: 'E_ENGINE',
    message: expect.stringMatching(/cannot delete a flow from the eBPF map/),
  })
  await untilPasses(() => expect(hasDevice('dpr0')).toBe(false), { everyMs: 20 })
  await datapath.close()
  expect(failures).toHaveLength(1)
})
