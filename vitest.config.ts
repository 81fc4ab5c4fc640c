import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { defineConfig } from 'vitest/config'
import { BaseSequencer, type TestSpecification } from 'vitest/node'

/**
 * Node strips types by WebAssembly, in each of the many threads that kernel tests start and end. What V8 does to its
 * shared wrappers after many calls is no safe thing to do while other threads end: "Check failed: jit_page.has_value()" in
 * UnregisterWasmAllocation below TierUpWasmToJSWrapper, seen with Node 24.21.
 */
const NO_TIERING = '--wasm-wrapper-tiering-budget=2147483647'

/** As in cli/dpr. Hundreds of engines start a thread that reads the sources: the last time's work is half of that. */
process.env['NODE_COMPILE_CACHE'] ??= join(import.meta.dirname, 'node_modules', '.cache', 'dpr')

/** Whole clusters in virtual time, and mutated messages by the thousand. */
const SIMULATIONS = ['test/{sim,lab/simulate}/**/*.test.ts', 'test/gossip/members/fuzz.test.ts']

/** A cluster for every change; `kernel` has the others. */
const CLUSTER = 'test/integration/wire.test.ts'

/** What `npm run test:ci` leaves to `npm run test:all`. */
const NOT_IN_CI = [
  'test/updates/**',
  'test/lab/package/*.kernel.test.ts',
  'test/integration/matrix-*.test.ts',
  'test/integration/{anycast,anycast-frr,bad-input,balance,certificates,console-faults,http3,idle,names}.test.ts',
  'test/integration/{name-updates,providers}.test.ts',
  'test/datapath/kernel/rules-ipv6.kernel.test.ts',
]

/** Marks what `npm test` leaves to `npm run test:all`. */
const TAGS = [{ name: 'long', description: 'computes for more than half a second: many random runs, large clusters' }]

/** No test takes a tenth of it on an idle machine: a verdict must not depend on who else is busy. */
const FOR_HANGING = { testTimeout: 900_000, hookTimeout: 900_000 }

const KERNEL_WORKERS = Number(process.env['KERNEL_WORKERS'] ?? 1)
/**
 * What is common to tests with real namespaces. Each has its own, so `KERNEL_WORKERS=3` runs three files side by side. By
 * default it is one: some judge what a host does within a second, and a starved one does it late. test/run.ts repeats those.
 */
const KERNEL = {
  maxWorkers: KERNEL_WORKERS,
  tags: TAGS,
  sequence: { groupOrder: 1 },
  execArgv: [NO_TIERING],
  setupFiles: ['test/lab/reaper.ts', 'test/lab/processor-time.ts'],
  testTimeout: 600_000,
  hookTimeout: 600_000,
}

/** These take minutes, and what begins last ends last. */
const LONGEST = [
  'test/updates',
  'rules.kernel',
  'fault/suite',
  'bad-input',
  'lifecycle',
  'crash.kernel',
  'health',
  'exits',
  'host-setup',
  'tun-engine.kernel',
  'policies',
  'destination',
]

class LongestFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const place = ({ moduleId }: TestSpecification): number =>
      LONGEST.findIndex((name) => moduleId.includes(name)) + 1 || Infinity
    const sorted = await super.sort(files)
    return sorted.toSorted((a, b) => (place(a) === place(b) ? 0 : place(a) - place(b)))
  }
}

/**
 * `unit` and `simulation`: pure cores, no privileges. `cluster`, `kernel` and `fault`: real namespaces, devices and daemons.
 * `kernel-tun`: those of them again, on labs with the other engine, that send packets of every kind.
 */
export default defineConfig({
  test: {
    sequence: { sequencer: LongestFirst },
    projects: [
      {
        test: {
          name: 'unit',
          include: ['test/**/*.test.ts'],
          exclude: [
            'test/{integration,stock-kernels}/**',
            'test/fault/*.test.ts',
            'test/**/*.kernel.test.ts',
            ...SIMULATIONS,
          ],
          // Loading modules anew for each file is a quarter of the work. Who changes state of one puts it back.
          isolate: false,
          // Some wait for timers and sockets. By default vitest leaves one of two cores idle.
          maxWorkers: availableParallelism() + 1,
          tags: TAGS,
          ...FOR_HANGING,
        },
      },
      {
        test: {
          name: 'simulation',
          include: SIMULATIONS,
          isolate: false,
          maxWorkers: availableParallelism(),
          ...FOR_HANGING,
        },
      },
      { test: { ...KERNEL, name: 'cluster', include: [CLUSTER] } },
      {
        test: {
          ...KERNEL,
          name: 'kernel',
          include: ['test/integration/**/*.test.ts', 'test/**/*.kernel.test.ts'],
          exclude: [CLUSTER, ...(process.env['TEST_TIER'] === 'ci' ? NOT_IN_CI : [])],
        },
      },
      {
        test: {
          ...KERNEL,
          name: 'fault',
          include: ['test/fault/*.test.ts'],
          // After the others, two at a time at most: what is measured there is how soon a cluster notices.
          maxWorkers: Math.min(2, KERNEL_WORKERS),
          sequence: { groupOrder: 2 },
        },
      },
      {
        test: {
          ...KERNEL,
          name: 'kernel-tun',
          include: [
            'test/integration/{encryption,flows,held,ipv6,odd-packets,offloads,own-address,wire}.test.ts',
            'test/fault/dead-destination.test.ts',
          ],
          env: { DPR_LAB_DATAPATH: 'tun' },
        },
      },
      { test: { ...KERNEL, name: 'stock-kernels', include: ['test/stock-kernels/**/*.test.ts'] } },
    ],
  },
})
