/**
 * Measures the test suite: `npm run seeded-bugs -- [--only NAME]… [COMMAND…]`. Seeds each bug of bugs.ts alone into a
 * clone of HEAD, and runs COMMAND there, such as `.ci/run`. The default runs only the bug's `caughtBy` file, as CI would.
 * `--simulate` runs only the bug's `scenario`, on the working tree, and skips bugs without one.
 * A bug is caught if the command fails. The command must pass on the unchanged clone, which is checked first.
 *
 * Exit code: 0 if every bug was caught, 1 if any was missed, 2 if nothing could be measured.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { describeError } from '../../lab/errors.ts'
import { ALL_BUGS, type SeededBug, withBug } from './bugs.ts'
import { simulateBugs } from './simulated.ts'

const PROJECT = join(import.meta.dirname, '..', '..')
const CI_TESTS = ['env', 'TEST_TIER=ci', 'node_modules/.bin/vitest', 'run', '--bail=1', '--tags-filter=!long']

function inClone(clone: string, script: string): void {
  execFileSync('sh', ['-ec', script], { cwd: clone, stdio: ['ignore', 'ignore', 'inherit'] })
}

/** Commits the bug with its formatting and compiled programs, so that only its behavior can fail a check. */
function seed(clone: string, bug: SeededBug): void {
  const { file } = bug
  const path = join(clone, file)
  writeFileSync(path, withBug(readFileSync(path, 'utf8'), bug))
  inClone(clone, file.endsWith('.ts') ? `node_modules/.bin/prettier --write ${file}` : 'sh datapath/kernel/compile.sh')
  inClone(clone, 'git -c user.name=test -c user.email=test@example.com commit -qam "seed a bug"')
}

function passes(clone: string, [command, ...args]: readonly string[], logPath: string): boolean {
  const log = openSync(logPath, 'w')
  const { status } = spawnSync(command!, args, { cwd: clone, stdio: ['ignore', log, log] })
  closeSync(log)
  return status === 0
}

function main(): number {
  const { values, positionals } = parseArgs({
    options: { only: { type: 'string', multiple: true, default: [] }, simulate: { type: 'boolean' } },
    allowPositionals: true,
  })
  const names = ALL_BUGS.map(({ name }) => name)
  const unknown = values.only.find((name) => !names.includes(name))
  if (unknown !== undefined) throw new Error(`unknown bug ${unknown}; use one of ${names.join(', ')}`)
  const bugs = ALL_BUGS.filter(({ name }) => values.only.length === 0 || values.only.includes(name)).filter(
    (bug) => !values.simulate || bug.scenario !== undefined,
  )
  if (bugs.length === 0) throw new Error('the selected bugs have no scenario')
  const caught = values.simulate ? simulateBugs(bugs) : testBugs(bugs, positionals)
  console.log(`${caught} of ${bugs.length} caught`)
  return caught === bugs.length ? 0 : 1
}

/** @returns the number of caught bugs */
function testBugs(bugs: readonly SeededBug[], given: string[]): number {
  const commandFor = (bug: SeededBug): string[] => (given.length > 0 ? given : [...CI_TESTS, bug.caughtBy])
  const directory = mkdtempSync(join(tmpdir(), 'dpr-seeded-'))
  const clone = join(directory, 'clone')
  console.log(`logs: ${directory}`)
  try {
    execFileSync('git', ['clone', '--quiet', PROJECT, clone])
    execFileSync('sh', ['lab/setup.sh', 'all'], { cwd: PROJECT, stdio: 'inherit' })
    inClone(clone, 'sh lab/setup.sh')
    // vitest also fails if CI runs none of the given files, so each command is checked separately.
    for (const command of new Map(bugs.map((bug) => [commandFor(bug).join(' '), commandFor(bug)])).values()) {
      if (!passes(clone, command, join(directory, 'unchanged.log')))
        throw new Error(`${command.join(' ')} fails without a bug`)
    }
    let caught = 0
    for (const bug of bugs) {
      seed(clone, bug)
      const isCaught = !passes(clone, commandFor(bug), join(directory, `${bug.name}.log`))
      console.log(isCaught ? `caught  ${bug.name}` : `MISSED  ${bug.name}: ${bug.harm}`)
      if (isCaught) caught++
      inClone(clone, 'git reset --quiet --hard HEAD~')
    }
    return caught
  } finally {
    rmSync(clone, { recursive: true, force: true })
  }
}

try {
  process.exitCode = main()
} catch (error) {
  console.error(describeError(error))
  process.exitCode = 2
}
