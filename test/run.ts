/**
 * Runs the parts of one tier. `npm test` has most unit tests, simulated clusters and, with privileges, a real one.
 * `npm run test:ci` adds the static checks, the slow unit tests, the other simulations and the main kernel tests, and
 * `npm run test:all` adds everything else. A part that is not a test runner counts as one test. Nothing is retried
 * here; see repeat-after-stall.ts for the only kind of repeat. The last line prints the totals.
 *
 *   --tally FILE   keep the results in FILE, and run only the parts and test files that it lacks
 *   --part NAME    run only this part; may be repeated
 *   --list         run nothing; print the results so far, and what has not run
 */
import { execFileSync, spawn, type SpawnOptions, type StdioOptions } from 'node:child_process'
import { closeSync, existsSync, mkdtempSync, openSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, relative, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { isInstalled } from '../lab/command.ts'
import { missingPrivileges } from '../lab/privileges.ts'
import { sourcesId } from './sources-id.ts'
import { addResult, fileKey, linesOf, readResults, type Result, type RunningPart, withoutExcuses } from './results.ts'

interface Duration {
  name: string
  ms: number
}

interface VitestPart extends Pick<RunningPart, 'long'> {
  name: string
  projects: readonly string[]
  /** Whether the labs run the bundled program instead of the sources. */
  isBundled?: true
  /** The part is skipped without these programs, or without the privileges for a lab. */
  labPrograms?: readonly string[]
  /** Whether the part runs beside the following parts. Unless it is crowded, it gets the CPU time that they leave. */
  isBackground?: true
  /** Whether the part's labs share the CPU with other labs or tests, and so need a raised priority. */
  isCrowded?: true
}

type Part = { name: string; command: readonly string[] } | VitestPart

interface TestFile {
  projectName: string
  file: string
}

const QUICK: readonly Part[] = [
  {
    name: 'cluster',
    projects: ['cluster'],
    long: false,
    labPrograms: ['ip', 'tc', 'nft', 'sysctl', 'tcpdump', 'nginx', 'curl'],
    isBackground: true,
    isCrowded: true,
  },
  { name: 'unit', projects: ['unit', 'simulated-clusters'], long: false },
]
/** vitest.config.ts selects the files of these projects for CI. */
const SHARED: readonly Part[] = [
  ...QUICK,
  // The static checks and the fault tests leave almost a core idle.
  { name: 'simulation', projects: ['simulation'], long: false, isBackground: true },
  // Each further checker repeats much of the work, which would take CPU time from the simulations.
  { name: 'types', command: ['tsc', '--noEmit', '--checkers', '1'] },
  { name: 'console-types', command: ['tsc', '--noEmit', '-p', 'node/interfaces/console/page'] },
  { name: 'lint', command: ['oxlint', '--type-aware'] },
  { name: 'slow-unit', projects: ['slow-unit'], long: false },
  { name: 'build', command: ['npm', 'run', '--silent', 'build'] },
  // Users who install from a checkout have no eBPF compiler. The set-up has recompiled any program whose source changed.
  {
    name: 'compiled-programs',
    command: ['git', 'diff', '--stat', '--exit-code', '--', 'datapath/kernel/programs/*.bpf.o'],
  },
  {
    name: 'format',
    command: ['prettier', '--check', '--cache', '--cache-strategy', 'content', '--log-level', 'warn', '.'],
  },
  { name: 'unused', command: ['knip'] },
]
const KERNEL: VitestPart = { name: 'kernel', projects: ['kernel', 'kernel-tun'], isBundled: true, isCrowded: true }
/** The emulated machines use all cores, so they run last. */
const STOCK_KERNELS: Part = { name: 'stock-kernels', projects: ['stock-kernels'], isBundled: true }
/** CI runs only some tests of each file, so its results must not count for `kernel`, `fault` and `kubernetes`. */
const CI: readonly Part[] = [
  ...SHARED,
  { ...KERNEL, name: 'main-kernel', long: false },
  { name: 'main-faults', projects: ['fault'], isBundled: true },
  { name: 'main-kubernetes', projects: ['kubernetes'], long: false },
  STOCK_KERNELS,
]
const ALL: readonly Part[] = [
  ...SHARED,
  { name: 'long-simulation', projects: ['simulation'], long: true, isBackground: true },
  KERNEL,
  { name: 'long-unit', projects: ['unit', 'slow-unit'], long: true, isBackground: true },
  { name: 'fault', projects: ['fault'], isBundled: true },
  { name: 'long-cluster', projects: ['cluster'], isBundled: true, long: true },
  { name: 'kubernetes', projects: ['kubernetes'] },
  STOCK_KERNELS,
]
const TIERS: Readonly<Record<string, readonly Part[]>> = { quick: QUICK, ci: CI, all: ALL }
/** Length of the lists of slowest files. */
const LISTED = 20
const OPTIONS = {
  tally: { type: 'string' },
  part: { type: 'string', multiple: true },
  list: { type: 'boolean' },
} as const
const USAGE = `usage: npm test -- [--tally FILE] [--part NAME]... [--list]
to run one folder or file: npx vitest run --project unit PATH`

function run([command, ...args]: readonly string[], options: SpawnOptions = { stdio: 'inherit' }): Promise<boolean> {
  return new Promise((done) => {
    spawn(command!, args, options)
      .on('error', (error) => console.error(`${command}: ${error.message}`))
      .on('close', (code) => done(code === 0))
  })
}

/**
 * Runs a command at a low priority until `doneFile` exists. With autogroup scheduling, that takes a session with a nice
 * value of its own (sched(7)). A lower priority would let the tests time out on a busy machine. Ctrl-C does not reach
 * that session, so its shell ends it when this process exits.
 */
function runOnSpareTime(argv: readonly string[], stdio: StdioOptions, doneFile: string): Promise<boolean> {
  const script = `trap 'kill -KILL 0' TERM
    set_nice() { renice "$1" -g $$ >/dev/null; [ ! -e /proc/$$/autogroup ] || echo "$1" >/proc/$$/autogroup; }
    set_nice 10
    "$@" &
    while kill -0 $! 2>/dev/null && [ ! -e "$0" ]; do sleep 1; done
    set_nice 0
    wait $!`
  const command = ['setpriv', '--pdeathsig', 'TERM', 'sh', '-c', script, doneFile, ...argv]
  return run(command, { detached: true, stdio })
}

/**
 * Runs a command in a session with a raised priority, which the labs' servers inherit. Daemons run at nice -10, so the
 * start of one lab would otherwise leave the other labs' clients and servers a twentieth of a core.
 */
function runWithPriority(argv: readonly string[], stdio: StdioOptions = 'inherit'): Promise<boolean> {
  const script = `trap 'trap "" TERM; kill -TERM 0' TERM
    echo -5 2>/dev/null >/proc/$$/autogroup
    "$@" & wait $!`
  return run(['setpriv', '--pdeathsig', 'TERM', 'sh', '-c', script, 'sh', ...argv], { detached: true, stdio })
}

const outputOf = (command: string, ...args: string[]): string =>
  execFileSync(command, args, { encoding: 'utf8', maxBuffer: Infinity })

/** Returns the paths of a part's test files that have no result, or the name of a command that has none. */
function remainingOf(part: Part, files: readonly TestFile[], results: readonly Result[]): string[] {
  const done = new Set(results.filter((result) => result.part === part.name).map(({ file }) => file))
  if ('command' in part) return done.size === 0 ? [part.name] : []
  return files
    .filter(({ projectName, file }) => part.projects.includes(projectName) && !done.has(fileKey(projectName, file)))
    .map(({ file }) => file)
}

/** Returns why a part cannot run on this machine. */
function obstacleOf(part: Part): string | undefined {
  if (!('labPrograms' in part)) return undefined
  const [privileges, programs] = [missingPrivileges(), part.labPrograms.filter((program) => !isInstalled(program))]
  if (privileges !== undefined) return `needs privileges: ${privileges}`
  return programs.length > 0 ? `needs ${programs.join(', ')}` : undefined
}

async function runPart(
  part: Part,
  paths: readonly string[],
  resultFile: string,
  start: (argv: readonly string[]) => Promise<boolean>,
): Promise<void> {
  const startedMs = performance.now()
  const earlier = readResults(resultFile).length
  const hasPassed = await start('command' in part ? part.command : await vitestCommand(part, paths, resultFile))
  const hasFailedTest = readResults(resultFile)
    .slice(earlier)
    .some((result) => result.part === part.name && result.failed.length > 0)
  addResult(resultFile, {
    part: part.name,
    passed: Number(hasPassed && 'command' in part),
    // vitest can also fail outside of any test file, for example on an unhandled rejection.
    failed: hasPassed || hasFailedTest ? [] : ['see its output'],
    skipped: [],
    ms: performance.now() - startedMs,
  })
}

async function vitestCommand(part: VitestPart, paths: readonly string[], resultFile: string): Promise<string[]> {
  const { name, projects, long, isBundled } = part
  if (isBundled === true) process.env['DPR_LAB_INSTALLED'] ??= await installBundle()
  return [
    'env',
    `TEST_PART=${JSON.stringify({ resultFile, part: name, long } satisfies RunningPart)}`,
    'vitest',
    'run',
    ...projects.flatMap((project) => ['--project', project]),
    '--reporter=default',
    '--reporter=./test/results.ts',
    ...(long === undefined ? [] : ['--tags-filter', long ? 'long' : '!long']),
    ...paths,
  ]
}

/** Bundles the program for the labs, because a bundled daemon starts with a third less work. */
async function installBundle(): Promise<string> {
  const directory = resolve('node_modules', '.cache', 'installed')
  rmSync(directory, { recursive: true, force: true })
  await (await import('../lab/package/bundle.ts')).bundle(directory)
  symlinkSync(resolve('node_modules'), join(directory, 'node_modules'))
  return directory
}

function printList(title: string, lines: readonly string[]): void {
  if (lines.length > 0) console.log([`\n${title}:`, ...lines].join('\n'))
}

function printLongest(title: string, durations: readonly Duration[]): void {
  const first = durations.toSorted((a, b) => b.ms - a.ms).slice(0, LISTED)
  printList(
    title,
    first.map(({ name, ms }) => `${(ms / 1_000).toFixed(1).padStart(7)}  ${name}`),
  )
}

/** @returns whether no test has failed */
function printSummary(results: readonly Result[], notRun: readonly string[]): boolean {
  const durations = Object.groupBy(
    results.map(({ part, file, ms }) => ({ name: file ?? part, ms, isFile: file !== undefined })),
    ({ isFile }) => (isFile ? 'files' : 'parts'),
  )
  const processor = linesOf(process.env['PROCESSOR_TIMES']!).map((line) => JSON.parse(line) as Duration)
  printLongest('parts, s', durations.parts ?? [])
  printLongest('slowest files, s', durations.files ?? [])
  printLongest(
    'files with most CPU time, s',
    processor.map(({ name, ms }) => ({ name: relative('.', name), ms })),
  )
  printList('repeated after a stall', linesOf(process.env['REPEATS']!))
  const titlesOf = (kind: 'failed' | 'skipped'): string[] =>
    results.flatMap((result) => result[kind].map((title) => `  ${result.file ?? result.part}: ${title}`))
  const [failed, skipped] = [titlesOf('failed'), titlesOf('skipped')]
  printList('skipped', skipped)
  printList('not run', notRun)
  // A CI system may keep only the end of the output.
  printList(
    'first error of each file',
    results.flatMap(({ file, error }) => (error === undefined ? [] : `  ${file}: ${error}`)),
  )
  printList('failed', failed)
  const passed = results.reduce((sum, result) => sum + result.passed, 0)
  console.log(`\n${passed} passed, ${failed.length} failed${skipped.length === 0 ? '' : `, ${skipped.length} skipped`}`)
  return failed.length === 0
}

function refuse(message: string): number {
  console.error(message)
  return 2
}

/** Returns undefined if an argument is wrong. */
function readArguments() {
  try {
    const { values, positionals } = parseArgs({ options: OPTIONS, allowPositionals: true })
    const [tier = 'quick', ...others] = positionals
    return Object.hasOwn(TIERS, tier) && others.length === 0 ? { values, tier } : undefined
  } catch {
    return undefined
  }
}

async function main(directory: string): Promise<number> {
  const request = readArguments()
  if (request === undefined) return refuse(USAGE)
  const { values, tier } = request
  const parts = TIERS[tier]!
  const names = parts.map(({ name }) => name)
  const chosen = values.list === true ? [] : (values.part ?? names)
  const unknown = chosen.find((name) => !names.includes(name))
  if (unknown !== undefined) return refuse(`unknown part ${unknown}; the parts are ${names.join(', ')}`)

  const resultFile = resolve(values.tally ?? join(directory, 'results'))
  if (!existsSync(dirname(resultFile))) return refuse(`the folder of ${resultFile} does not exist`)
  const id = values.tally === undefined ? 'this run' : sourcesId()
  const [recorded] = linesOf(resultFile)
  if (recorded === undefined) writeFileSync(resultFile, `${id}\n`)
  else if (recorded !== id) return refuse(`${resultFile} does not hold results of ${id}; use another file`)
  // The line may record a failure, so it is not dropped silently.
  if (!readFileSync(resultFile, 'utf8').endsWith('\n'))
    return refuse(`the last line of ${resultFile} is truncated; delete that line to resume`)

  process.env['TEST_TIER'] = tier
  process.env['PROCESSOR_TIMES'] = join(directory, 'processor')
  process.env['REPEATS'] = join(directory, 'repeats')
  // Kernel test files spend much of their time waiting.
  process.env['KERNEL_WORKERS'] ??= '3'
  const files = JSON.parse(outputOf('vitest', 'list', '--filesOnly', '--json')) as TestFile[]
  const remaining = (part: Part): string[] => remainingOf(part, files, readResults(resultFile))
  const [log, done] = [join(directory, 'background'), join(directory, 'foreground-done')]
  const logFd = openSync(log, 'a')
  const toLog: StdioOptions = ['ignore', logFd, logFd]
  let background = Promise.resolve()
  for (const part of parts) {
    if (!chosen.includes(part.name) || remaining(part).length === 0) continue
    console.log(`\n── ${part.name}`)
    const obstacle = obstacleOf(part)
    if (obstacle !== undefined) {
      console.log(`skipped: ${obstacle}`)
      const result = { part: part.name, passed: 0, failed: [], skipped: [`a real cluster (${obstacle})`], ms: 0 }
      for (const path of remaining(part)) addResult(resultFile, { ...result, file: fileKey(part.name, path) })
    } else if ('isBackground' in part) {
      console.log('runs in the background; its output follows the last part')
      background = background.then(() =>
        runPart(part, remaining(part), resultFile, (argv) =>
          'isCrowded' in part ? runWithPriority(argv, toLog) : runOnSpareTime(argv, toLog, done),
        ),
      )
    } else await runPart(part, remaining(part), resultFile, 'isCrowded' in part ? runWithPriority : run)
  }
  writeFileSync(done, '')
  await background
  closeSync(logFd)
  printList('── output of the background parts', linesOf(log))
  const incomplete = parts.filter((part) => remaining(part).length > 0)
  const notRun = incomplete.map((part) => `  ${part.name}${'command' in part ? '' : `: ${shortList(remaining(part))}`}`)
  const hasPassed = printSummary(
    readResults(resultFile)
      .filter(({ part }) => names.includes(part))
      .map((result) => (tier === 'ci' ? withoutExcuses(result) : result)),
    notRun,
  )
  return hasPassed && !incomplete.some(({ name }) => chosen.includes(name)) ? 0 : 1
}

function shortList(paths: readonly string[]): string {
  return paths.length > LISTED ? `${paths.length} files` : paths.map((path) => relative('.', path)).join(' ')
}

const directory = mkdtempSync(join(tmpdir(), 'dpr-test-'))
try {
  process.exitCode = await main(directory)
} finally {
  rmSync(directory, { recursive: true, force: true })
}
