/** Runs a list of checks (guest/checks.ts) in emulated machines, one for each kernel, and reports each check as a test. */
import { join } from 'node:path'
import { beforeAll, describe, expect, it } from 'vitest'
import { checksOn, KERNELS, type CheckList, type Kernel } from './guest/checks.ts'
import { packProject } from './initrd.ts'
import { lastWords, runMachine, WORK, type Finding, type MachineOptions } from './machine.ts'

const MACHINE_TIMEOUT_MS = 3_600_000

type Findings = Map<string, PromiseWithResolvers<Finding>>

export function testKernels(list: CheckList, releases: readonly Kernel[]): void {
  const directory = join(WORK, [list, ...releases].join('-'))
  const machines = releases.map((release) => {
    const findings: Findings = new Map(checksOn(release, list).map(({ name }) => [name, Promise.withResolvers()]))
    // Each test awaits only its own promise, and a filter may skip the test.
    for (const { promise } of findings.values()) promise.catch(() => undefined)
    return { release, findings }
  })

  beforeAll(async () => {
    const project = await packProject(directory)
    for (const { release, findings } of machines) void boot({ release, list, project, directory }, findings)
  })

  describe.each(machines)('Debian $release', ({ release, findings }) => {
    it.each([...findings.keys()])(`Linux ${KERNELS[release]}: %s`, { timeout: MACHINE_TIMEOUT_MS }, async (name) => {
      const { failure, log } = await findings.get(name)!.promise
      expect(failure, log).toBeNull()
    })
  })
}

async function boot(machine: Omit<MachineOptions, 'timeoutMs' | 'onLine'>, findings: Findings): Promise<void> {
  try {
    await runMachine({
      ...machine,
      timeoutMs: MACHINE_TIMEOUT_MS,
      onLine: (line) => {
        const finding = JSON.parse(line) as Finding
        findings.get(finding.name)?.resolve(finding)
      },
    })
    throw new Error(`the machine powered off before this check${lastWords(machine)}`)
  } catch (error) {
    for (const { reject } of findings.values()) reject(error)
  }
}
