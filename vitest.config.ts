import { availableParallelism } from 'node:os'
import { join } from 'node:path'
import { defineConfig } from 'vitest/config'
import { BaseSequencer, type TestSpecification } from 'vitest/node'
import { SIMULATION_FLAGS } from './test/world/v8-flags.ts'

/**
 * Node strips types with WebAssembly in each of the many threads that kernel tests start and stop. V8's tier-up of
 * shared wasm wrappers can crash while other threads exit: "Check failed: jit_page.has_value()" in
 * UnregisterWasmAllocation below TierUpWasmToJSWrapper, seen with Node 24.21.
 */
const NO_TIERING = '--wasm-wrapper-tiering-budget=2147483647'

/** V8's top compiler tier costs more than it saves for most code under test, so it waits as long as in cli/dpr. */
const LATE_TURBOFAN = '--invocation-count-for-turbofan=30000'

/**
 * Enables the compile cache, as cli/dpr does. Hundreds of datapath threads load the sources, and the cache halves that
 * work.
 */
process.env['NODE_COMPILE_CACHE'] ??= join(import.meta.dirname, 'node_modules', '.cache', 'dpr')

/** Cluster simulations in virtual time, and gossip fuzz tests. They may get little CPU time; see test/run.ts. */
const SIMULATIONS = ['test/{sim,world}/**/*.test.ts', 'test/gossip/members/fuzz.test.ts']

/** A project of its own, because a simulation replaces the timers of its process. */
const SIMULATED_CLUSTERS = 'test/simulated-clusters.test.ts'

const NOT_UNIT = [
  SIMULATED_CLUSTERS,
  'test/{integration,kubernetes,stock-kernels}/**',
  'test/fault/*.test.ts',
  'test/**/*.kernel.test.ts',
  ...SIMULATIONS,
]

/** Unit test files that run in CI instead of `npm test`, which must finish in 100 s on two cores. */
const SLOW_UNIT = [
  // Benchmarks, packaging and other development tools.
  'test/lab/**/*.test.ts',
  // This needs the compiler's tools.
  'test/datapath/kernel/stack.test.ts',
  // This needs Helm.
  'test/effective-config.test.ts',
  // A repeat of rules.test.ts for IPv6.
  'test/datapath/rules/rules-ipv6.test.ts',
  // These simulate many members or clients, or generate many random inputs.
  'test/gossip/members/{overlay,virtual-cluster}.test.ts',
  'test/policy/{closed-loop,limit-integrator}.test.ts',
  'test/parsers.test.ts',
  'test/datapath/rules/fuzz.test.ts',
  'test/node/routing/random-changes.test.ts',
  'test/node/routing/scale.test.ts',
  'test/node/features/health/ejection/distinct-clients.test.ts',
  'test/policy/three-hundred.test.ts',
  'test/datapath/paths/path-prober.test.ts',
  'test/node/features/flows/sync/flow-lookup.test.ts',
  'test/node/interfaces/cluster-query/malicious-member.test.ts',
  'test/gossip/members/broadcast-storms.test.ts',
  'test/compliance/simulated-datapath.test.ts',
  // These open real libp2p connections.
  'test/compliance/libp2p-network.test.ts',
  'test/gossip/links/{key-rotation,loopback}.test.ts',
  'test/node/features/members/join/exchange.test.ts',
  // These load a cloud SDK, or start processes that load the whole program.
  'test/node/host/dns/cloudflare.test.ts',
  'test/cli/{bench,called-as,daemon-flags,debugger,dpr,floating-ips,init,join,operator-key,token,top/terminal}.test.ts',
  // These wait for real timers or child processes.
  'test/node/{host/process/exits,base/log-output}.test.ts',
  'test/datapath/host/guard.test.ts',
  'test/node/host/floating-ips/*.test.ts',
  'test/node/host/provider-api/aws-credentials.test.ts',
  'test/node/features/{kubernetes/reflector,ownership/vips/address-hooks}.test.ts',
  'test/patience.test.ts',
]
/** Only test/run.ts moves the slow files to the project `slow-unit`, so `vitest --project unit FILE` finds every file. */
const DEFERRED = process.env['TEST_TIER'] === undefined ? [] : SLOW_UNIT

/** The one cluster test that runs for every change. The `kernel` project has the others. */
const CLUSTER = 'test/integration/wire.test.ts'

const IS_CI = process.env['TEST_TIER'] === 'ci'

/** Kernel test files for `npm run test:ci`, which covers each major feature once. `npm run test:all` runs all files. */
const CI_KERNEL = [
  'test/{cli,datapath,node,system}/**/*.kernel.test.ts',
  'test/docker/compose.kernel.test.ts',
  'test/lab/cloud/network.kernel.test.ts',
  'test/lab/package/three-hosts.kernel.test.ts',
  'test/integration/{bans,deploy,dns,dns-failover,dns-updates,encryption,exits,floating-ips,flows,frozen-disk,gso,handoff,node-ip,older-version,open-clients,port-ranges,primary,services,stored-state}.test.ts',
]
const NOT_IN_CI = [
  'test/datapath/kernel/{libbpf,rules-ipv6}.kernel.test.ts',
  'test/datapath/host/{crash,port-filter}.kernel.test.ts',
  'test/datapath/rules/flow-pages.kernel.test.ts',
]

/** Packet-level tests that run a second time with the TUN datapath. CI runs only the first pattern. */
const TUN = [
  'test/integration/{odd-packets,wire}.test.ts',
  'test/integration/{encryption,encryption-default,flows,long-lived-connections,ipv6,offloads,node-ip}.test.ts',
  'test/fault/dead-backend.test.ts',
]

/** Tag for tests that only `npm run test:all` runs. */
const TAGS = [{ name: 'long', description: 'many random runs, large clusters, or further variants with real daemons' }]

/**
 * Timeouts only catch hangs. They are over ten times the longest test on an idle machine, so load does not cause
 * failures.
 */
const FOR_HANGING = { testTimeout: 900_000, hookTimeout: 900_000 }
/** Beside the kernel tests, a background part of test/run.ts can get under a tenth of a core. */
const ON_SPARE_TIME = { testTimeout: 3_600_000 }

/**
 * Node.js imports the sources itself, as in production. Vite's module runner would transform every file, bypass the
 * compile cache, and turn each use of an import into a getter call. `vi.mock` is unavailable.
 */
const NATIVE_IMPORTS = {
  experimental: { viteModuleRunner: false, nodeLoader: false },
  execArgv: [NO_TIERING, LATE_TURBOFAN],
}

const UNPRIVILEGED = {
  // Reloading modules for each file would be a quarter of the work. A test that changes module state must restore it.
  isolate: false,
  ...NATIVE_IMPORTS,
  // Some tests wait for timers and sockets. By default, vitest leaves one of two cores idle.
  maxWorkers: availableParallelism() + 1,
  tags: TAGS,
  ...FOR_HANGING,
  ...(process.env['TEST_TIER'] === 'all' && ON_SPARE_TIME),
}

const KERNEL_WORKERS = Number(process.env['KERNEL_WORKERS'] ?? 1)
/**
 * Options for tests with real network namespaces. Each file has its own namespaces, so `KERNEL_WORKERS=3` runs three
 * files in parallel, as test/run.ts does.
 */
const KERNEL = {
  maxWorkers: KERNEL_WORKERS,
  tags: TAGS,
  sequence: { groupOrder: 1 },
  execArgv: [NO_TIERING],
  setupFiles: ['test/lab/no-blocking.ts', 'test/lab/reaper.ts', 'test/lab/processor-time.ts'],
  testTimeout: 600_000,
  hookTimeout: 600_000,
}

/** These files take minutes, so they start first. */
const LONGEST = [
  'simulated-clusters',
  'test/updates',
  'git-url',
  'world/sample',
  'docker/acceptance',
  'docs/jobs',
  'integration/matrix',
  'integration/replacement',
  'patroni',
  'worker-datapath.kernel',
  'check-logs',
  'package/rpm.kernel',
  'three-hosts',
  'integration/primary',
  'integration/floating-ips',
  'rules.kernel',
  'fault/suite',
  'integration/services',
  'integration/deploy',
  'bad-input',
  'lifecycle',
  'crash.kernel',
  'health',
  'exits',
  'host-setup',
  'integration/restart',
  'policies',
  'backend',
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
 * `unit`, `slow-unit` and `simulation` test logic without privileges. `cluster`, `kernel` and `fault` use real
 * namespaces, devices and daemons. `kernel-tun` repeats the packet-level tests with the TUN datapath.
 */
export default defineConfig({
  test: {
    sequence: { sequencer: LongestFirst },
    projects: [
      { test: { ...UNPRIVILEGED, name: 'unit', include: ['test/**/*.test.ts'], exclude: [...NOT_UNIT, ...DEFERRED] } },
      { test: { ...UNPRIVILEGED, name: 'slow-unit', include: DEFERRED, exclude: NOT_UNIT } },
      {
        test: {
          ...UNPRIVILEGED,
          name: 'simulation',
          include: SIMULATIONS,
          execArgv: [NO_TIERING, ...SIMULATION_FLAGS],
          ...ON_SPARE_TIME,
          // Simulations never wait, and each further worker compiles the daemon again.
          maxWorkers: availableParallelism(),
          sequence: { groupOrder: 4 },
        },
      },
      { test: { ...UNPRIVILEGED, name: 'simulated-clusters', include: [SIMULATED_CLUSTERS] } },
      { test: { ...KERNEL, name: 'cluster', include: [CLUSTER] } },
      {
        test: {
          ...KERNEL,
          ...NATIVE_IMPORTS,
          name: 'kernel',
          include: IS_CI ? CI_KERNEL : ['test/integration/**/*.test.ts', 'test/**/*.kernel.test.ts'],
          exclude: IS_CI ? NOT_IN_CI : [CLUSTER],
        },
      },
      {
        test: {
          ...KERNEL,
          name: 'fault',
          include: [IS_CI ? 'test/fault/suite-{hosts,network}.test.ts' : 'test/fault/*.test.ts'],
          // Runs last. One cluster under load needs more than a core, and an overloaded machine would turn planned restarts
          // into failovers.
          maxWorkers: availableParallelism() >= 4 ? Math.min(2, KERNEL_WORKERS) : 1,
          sequence: { groupOrder: 2 },
        },
      },
      {
        test: {
          ...KERNEL,
          ...NATIVE_IMPORTS,
          name: 'kernel-tun',
          include: IS_CI ? TUN.slice(0, 1) : TUN,
          env: { DPR_LAB_DATAPATH: 'tun' },
        },
      },
      {
        test: {
          ...KERNEL,
          name: 'stock-kernels',
          include: [`test/stock-kernels/${IS_CI ? 'programs' : '*'}.test.ts`],
          // An emulated machine keeps a core busy.
          maxWorkers: Math.min(KERNEL_WORKERS, availableParallelism()),
        },
      },
      {
        test: {
          ...KERNEL,
          ...FOR_HANGING,
          name: 'kubernetes',
          include: [`test/kubernetes/${IS_CI ? 'install' : '**/*'}.test.ts`],
          globalSetup: ['test/kubernetes/harness/global-setup.ts'],
          // Each file runs one cluster at a time, and mostly waits for it.
          maxWorkers: Number(process.env['KUBE_CLUSTERS'] ?? 3),
          sequence: { groupOrder: 3 },
        },
      },
    ],
  },
})
