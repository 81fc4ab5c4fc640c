/**
 * Tests the stock kernels of Debian 11, 12 and 13. Each boots in an emulated VM that runs a whole cluster. The checks
 * are listed in guest/checks.ts.
 */
import { beforeAll, describe, expect, it } from 'vitest'
import { checksOn, KERNELS, type Kernel } from './guest/checks.ts'
import { packProject } from './initrd.ts'
import { lastWords, runMachine, WORK, type Finding } from './machine.ts'

const MACHINE_TIMEOUT_MS = 1_800_000

type Findings = Map<string, PromiseWithResolvers<Finding>>

/** Releases whose kernels are wanted, as `bookworm,trixie`; undefined: all. */
const WANTED = process.env['STOCK_KERNELS']?.split(',')

const kernels = (Object.keys(KERNELS) as Kernel[])
  .filter((kernel) => WANTED?.includes(kernel) ?? true)
  .map((kernel) => {
    const findings: Findings = new Map(checksOn(kernel).map(({ name }) => [name, Promise.withResolvers<Finding>()]))
    // A rejection is heard by the test that awaits it; checks of other tests were not reached.
    for (const { promise } of findings.values()) promise.catch(() => undefined)
    return { kernel, findings }
  })

async function boot(kernel: Kernel, findings: Findings, project: string): Promise<void> {
  const machine = { release: kernel, project, directory: WORK }
  try {
    await runMachine({
      ...machine,
      timeoutMs: MACHINE_TIMEOUT_MS,
      onLine: (line) => {
        const finding = JSON.parse(line) as Finding
        findings.get(finding.name)?.resolve(finding)
      },
    })
    const unheard = new Error(`the machine was off before it had checked this${lastWords(machine)}`)
    for (const { reject } of findings.values()) reject(unheard)
  } catch (error) {
    for (const { reject } of findings.values()) reject(error)
  }
}

beforeAll(async () => {
  const project = await packProject(WORK)
  for (const { kernel, findings } of kernels) void boot(kernel, findings, project)
})

describe.each(kernels)('Debian $kernel', ({ kernel, findings }) => {
  it.each([...findings.keys()])(`Linux ${KERNELS[kernel]}: %s`, { timeout: MACHINE_TIMEOUT_MS }, async (name) => {
    const { failure, log } = await findings.get(name)!.promise
    expect(failure, log).toBeNull()
  })
})
