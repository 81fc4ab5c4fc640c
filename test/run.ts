/**
 * Runs all checks, locally and in CI. `npm test` takes minutes: types, lint, format, unused code, unit tests and one
 * real cluster. `npm run test:all` adds everything else, and `npm run test:ci` does the same without the slowest files.
 * A check that is not a test runner counts as one test.
 *
 * The last line prints the totals. `--tally FILE` resumes an earlier run: checks recorded in FILE are skipped, and
 * their results are included in the totals.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, relative, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { bundle } from '../lab/package/bundle.ts'

interface Tally {
  passed: number
  failed: number
  skipped: number
  /** Those that were run, and how long each took. */
  checks: Took[]
  files: Took[]
  /** The same of processor time, for tests with real namespaces. */
  processor: Took[]
  /** Tests that failed and were run again, and why they had failed. */
  repeated: string[]
}

/** Of a file of tests, or of a check. */
interface Took {
  name: string
  ms: number
}

/** What we read of vitest's JSON report: a file of tests, once for each project that has it. */
interface FileReport {
  name: string
  status: 'passed' | 'failed'
  startTime: number
  endTime: number
  assertionResults: { status: string; tags: string[]; fullName: string; failureMessages?: string[] }[]
}

type Check = { name: string } & (
  | { command: readonly string[] }
  /**
   * Of vitest. `onHosts`: with clusters, which run what users install and not the sources. `long`: only the tests that have
   * this tag, or only the others.
   */
  | { projects: readonly string[]; onHosts?: true; long?: boolean }
)

const QUICK: readonly Check[] = [
  { name: 'types', command: ['tsc', '--noEmit'] },
  { name: 'console page types', command: ['tsc', '--noEmit', '-p', 'node/console/page'] },
  { name: 'lint', command: ['oxlint', '--type-aware'] },
  // Of a file that was right and has not changed, only the checksum is made again.
  {
    name: 'format',
    command: ['prettier', '--check', '--cache', '--cache-strategy', 'content', '--log-level', 'warn', '.'],
  },
  { name: 'unused code', command: ['knip'] },
  { name: 'unit tests', projects: ['unit'], long: false },
  { name: 'a cluster', projects: ['cluster'], long: false },
]
const SLOW: readonly Check[] = [
  { name: 'simulations', projects: ['simulation'] },
  { name: 'build', command: ['npm', 'run', '--silent', 'build'] },
  // Whoever installs from a checkout has no compiler for them; the set-up has made them anew if the sources have changed.
  {
    name: 'compiled programs',
    command: ['git', 'diff', '--stat', '--exit-code', '--', 'datapath/kernel/programs/*.bpf.o'],
  },
  // Emulated machines take all that the cores have.
  { name: 'stock kernels', projects: ['stock-kernels'], onHosts: true },
  { name: 'cluster test with large uploads', projects: ['cluster'], onHosts: true, long: true },
  { name: 'kernel tests', projects: ['kernel', 'kernel-tun', 'fault'], onHosts: true },
]
/** Only `npm run test:all` has these checks. vitest.config.ts names the files that CI skips in the others. */
const SLOWEST: readonly Check[] = [{ name: 'long unit tests', projects: ['unit'], long: true }]
/** Of the files that take longest. */
const LISTED = 20
/** Characters of why a test failed. */
const REASON_MAX = 200
/** Files with clusters that run side by side: much of their time they wait. */
const SIDE_BY_SIDE = process.env['KERNEL_WORKERS'] ?? '3'
/** How often those of them that fail are run again, each by itself: some judge what a host does within a second. */
const REPETITIONS = 2

function run([command, ...args]: readonly string[]): boolean {
  const { status, error } = spawnSync(command!, args, { stdio: 'inherit' })
  if (error !== undefined) console.error(`${command}: ${error.message}`)
  return status === 0
}

/** What vitest says of each file. `isWhole`: nothing was wrong besides. */
interface Outcome {
  files: FileReport[]
  processor: Took[]
  repeated: string[]
  isWhole: boolean
}

function runFiles(projects: readonly string[], more: readonly string[] = []): Outcome {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-test-'))
  const file = join(directory, 'report.json')
  const times = (process.env['PROCESSOR_TIMES'] = join(directory, 'processor'))
  const repeats = (process.env['REPEATS'] = join(directory, 'repeats'))
  try {
    const names = projects.flatMap((project) => ['--project', project])
    const reporters = ['--reporter=default', '--reporter=json', `--outputFile.json=${file}`]
    const ok = run(['vitest', 'run', ...names, ...reporters, ...more])
    const { testResults } = JSON.parse(readFileSync(file, 'utf8')) as { testResults: FileReport[] }
    const processor = linesOf(times).map((line) => JSON.parse(line) as Took)
    // An error outside of all tests must not go unnoticed.
    const isWhole = ok || testResults.some(({ status }) => status === 'failed')
    return { files: testResults, processor, repeated: linesOf(repeats), isWhole }
  } catch (error) {
    console.error(`no report: ${String(error)}`)
    return { files: [], processor: [], repeated: [], isWhole: false }
  } finally {
    rmSync(directory, { recursive: true, force: true })
  }
}

function linesOf(file: string): string[] {
  return existsSync(file) ? readFileSync(file, 'utf8').trimEnd().split('\n') : []
}

function failuresOf({ name, assertionResults }: FileReport): string[] {
  const failed = assertionResults.filter(({ status }) => status === 'failed')
  if (failed.length === 0) return [`${relative(process.cwd(), name)}: the file failed outside any test`]
  return failed.map(({ fullName, failureMessages = [] }) => {
    const [why = 'no reason'] = (failureMessages[0] ?? '').split('\n')
    return `${relative(process.cwd(), name)}: ${fullName}: ${why.slice(0, REASON_MAX)}`
  })
}

function runProjects(check: Extract<Check, { projects: unknown }>, tally: Tally): void {
  const { projects, onHosts: isOnHosts = false, long } = check
  if (isOnHosts) process.env['KERNEL_WORKERS'] = SIDE_BY_SIDE
  const filter = long === undefined ? [] : ['--tags-filter', long ? 'long' : '!long']
  const outcomes = [runFiles(projects, filter)]
  for (let left = isOnHosts ? REPETITIONS : 0; left > 0; left--) {
    const last = outcomes.at(-1)!
    const failed = last.files.filter(({ status }) => status === 'failed')
    if (failed.length === 0) break
    tally.repeated.push(...failed.flatMap(failuresOf))
    const names = [...new Set(failed.map(({ name }) => relative(process.cwd(), name)))]
    console.log(`\n── again, each by itself:\n${names.join('\n')}`)
    process.env['KERNEL_WORKERS'] = '1'
    // They are run in all projects that have them, and count as they end now.
    last.files = last.files.filter(({ name }) => !names.includes(relative(process.cwd(), name)))
    outcomes.push(runFiles(projects, [...filter, ...names]))
  }
  tally.repeated.push(...outcomes.flatMap(({ repeated }) => repeated))
  tally.failed += outcomes.filter(({ isWhole }) => !isWhole).length
  for (const { name, status, startTime, endTime, assertionResults: all } of outcomes.flatMap(({ files }) => files)) {
    // What the filter left out is no test that was skipped.
    const assertionResults = all.filter(({ tags }) => long === undefined || tags.includes('long') === long)
    if (assertionResults.length === 0 && status === 'passed') continue
    const count = (wanted: string): number => assertionResults.filter((result) => result.status === wanted).length
    tally.passed += count('passed')
    // A file that cannot be loaded fails without a failed test.
    tally.failed += status === 'failed' ? Math.max(1, count('failed')) : 0
    tally.skipped += assertionResults.length - count('passed') - count('failed')
    tally.files.push({ name: relative(process.cwd(), name), ms: endTime - startTime })
  }
  for (const { name, ms } of outcomes.flatMap(({ processor }) => processor)) {
    tally.processor.push({ name: relative(process.cwd(), name), ms })
  }
}

/**
 * Hundreds of daemons start: what users install does so with a third less work than the sources. Node keeps what it has
 * compiled only when a daemon ends by itself, which hardly any of those do: one goes ahead.
 */
async function installed(): Promise<string> {
  const directory = resolve('node_modules', '.cache', 'installed')
  rmSync(directory, { recursive: true, force: true })
  await bundle(directory)
  symlinkSync(resolve('node_modules'), join(directory, 'node_modules'))
  const lab = (command: string, ...more: string[]): boolean =>
    run([join(directory, 'cli', 'dpr'), 'lab', command, '--name', `first${process.pid}`, ...more])
  if (lab('up')) lab('exec', 'h1', 'dpr', 'node', 'stop')
  lab('down')
  return directory
}

function mostOf(files: readonly Took[]): string {
  const first = files.toSorted((a, b) => b.ms - a.ms).slice(0, LISTED)
  return first.map(({ name, ms }) => `${(ms / 1_000).toFixed(1).padStart(7)}  ${name}`).join('\n')
}

async function main(): Promise<number> {
  const { values, positionals } = parseArgs({ options: { tally: { type: 'string' } }, allowPositionals: true })
  const tally: Tally =
    values.tally !== undefined && existsSync(values.tally)
      ? (JSON.parse(readFileSync(values.tally, 'utf8')) as Tally)
      : { passed: 0, failed: 0, skipped: 0, checks: [], files: [], processor: [], repeated: [] }
  const [tier = 'quick'] = positionals
  process.env['TEST_TIER'] = tier
  for (const check of [...QUICK, ...(tier === 'quick' ? [] : SLOW), ...(tier === 'all' ? SLOWEST : [])]) {
    if (tally.checks.some(({ name }) => name === check.name)) continue
    console.log(`\n── ${check.name}`)
    const startedMs = performance.now()
    if ('projects' in check) {
      if (check.onHosts === true) process.env['DPR_LAB_INSTALLED'] ??= await installed()
      runProjects(check, tally)
    } else if (run(check.command)) tally.passed++
    else tally.failed++
    tally.checks.push({ name: check.name, ms: performance.now() - startedMs })
  }
  if (values.tally !== undefined) writeFileSync(values.tally, JSON.stringify(tally))
  console.log(`\nchecks, s:\n${mostOf(tally.checks)}`)
  console.log(`\nslowest files, s:\n${mostOf(tally.files)}`)
  if (tally.processor.length > 0) console.log(`\nfiles with most processor time, s:\n${mostOf(tally.processor)}`)
  console.log([`\nrepeats: ${tally.repeated.length}`, ...tally.repeated].join('\n'))
  const skipped = tally.skipped === 0 ? '' : `, ${tally.skipped} skipped`
  console.log(`\n${tally.passed} passed, ${tally.failed} failed${skipped}`)
  return tally.failed === 0 ? 0 : 1
}

process.exitCode = await main()
