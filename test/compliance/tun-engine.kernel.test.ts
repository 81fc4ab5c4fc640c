import { execFileSync } from 'node:child_process'
import { expect, it } from 'vitest'
import { Programs } from '../../datapath/kernel/programs.ts'
import { parseIpv4, parseMac } from '../../datapath/packet/bytes.ts'
import { TunEngine, type TunEngineOptions } from '../../datapath/tun/tun-engine.ts'
import { SELF } from '../../lab/harness/core-harness.ts'
import { untilPasses } from '../patience.ts'
import { complianceSnapshot, engineCompliance, flowOf } from './engine-suite.ts'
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

function options(changes: Partial<TunEngineOptions> = {}): TunEngineOptions {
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
function programs(): Partial<TunEngineOptions> {
  return new Programs({ flowTableEntries: 1_024, log: { warn: () => undefined } }).open()
}

const hasDevice = (name: string): boolean =>
  execFileSync('ip', ['-o', 'link'], { encoding: 'utf8' }).includes(` ${name}: `)

engineCompliance('tun', () => new TunEngine(options()))
engineCompliance('tun, 3 workers', () => new TunEngine(options({ workers: 3 })))
engineCompliance('bpf', () => new TunEngine(options(programs())))

it('removes its device when it closes', async () => {
  const engine = new TunEngine(options())
  await engine.open()
  expect(hasDevice('dpr0')).toBe(true)
  await engine.close()
  expect(hasDevice('dpr0')).toBe(false)
})

it('reports that the device is in use and leaves nothing behind', async () => {
  const first = new TunEngine(options())
  const second = new TunEngine(options())
  await first.open()
  await expect(second.open()).rejects.toMatchObject({ code: 'E_ENGINE', message: /dpr0 already exists/ })
  await first.close()
  await second.open()
  await second.close()
})

it('reports which socket could not be opened when the interface is gone', async () => {
  const engine = new TunEngine(options({ links: [{ ...options().links[0]!, ifindex: 9_999 }] }))
  await expect(engine.open()).rejects.toMatchObject({ code: 'E_ENGINE', message: /interface 9999/ })
  expect(hasDevice('dpr0')).toBe(false)
})

it('reports the number of workers', async () => {
  const engine = new TunEngine(options({ workers: 3 }))
  await engine.open()
  expect(engine.workers()).toEqual({ count: 3 })
  await engine.close()
})

it.each([0, 65, 1.5])('rejects %s workers', (workers) => {
  expect(() => new TunEngine(options({ workers }))).toThrow(RangeError)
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
  const engine = new TunEngine(options({ workers: 3, bypass: { flows: 999_999, counter: 999_999 } }))
  const failures: Error[] = []
  engine.onFailure((error) => failures.push(error))
  await engine.open()
  engine.publish(complianceSnapshot(1))
  await engine.importFlows([flowOf(1, SELF)])
  await untilPasses(() => expect(failures).toHaveLength(1), { everyMs: 5 })
  expect(failures[0]).toMatchObject({ code: 'E_ENGINE', message: /bypass/ })
  await untilPasses(() => expect(hasDevice('dpr0')).toBe(false), { everyMs: 20 })
  await engine.close()
  expect(failures).toHaveLength(1)
})
