/**
 * The result file of test/run.ts, with one JSON line for each finished check or test file. The default export is the
 * vitest reporter that writes a file's line as soon as the file ends, so an interrupted run loses only the running files.
 */
import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { relative } from 'node:path'
import type { Reporter, TestCase, TestModule } from 'vitest/node'

const ERROR_CHARACTERS_MAX = 1_000

export interface Result {
  part: string
  /** `PROJECT FILE` for a test file; absent for a command, and for a failure outside of all test files. */
  file?: string
  passed: number
  /** Titles of the tests that failed or were skipped. */
  failed: string[]
  skipped: string[]
  /** The start of the file's first error. */
  error?: string | undefined
  ms: number
}

/** What the reporter needs to know, in the environment variable `TEST_PART`. */
export interface RunningPart {
  resultFile: string
  part: string
  /** True selects only the tests with the tag `long`, and false only the others. */
  long?: boolean | undefined
}

export const fileKey = (project: string, path: string): string => `${project} ${relative(process.cwd(), path)}`

export function linesOf(file: string): string[] {
  return existsSync(file) ? readFileSync(file, 'utf8').split('\n').filter(Boolean) : []
}

/** The first line identifies the sources. */
export function readResults(file: string): Result[] {
  return linesOf(file)
    .slice(1)
    .map((line) => JSON.parse(line) as Result)
}

export function addResult(file: string, result: Result): void {
  appendFileSync(file, `${JSON.stringify(result)}\n`)
}

/** Counts each skip as a failure, unless its title blames the kernel. Privileges and tools are the caller's duty. */
export function withoutExcuses(result: Result): Result {
  const { skipped = [], failed = [] } = Object.groupBy(result.skipped, (title) =>
    /\((needs a kernel with|this kernel has no) /u.test(title) ? 'skipped' : 'failed',
  )
  return { ...result, skipped, failed: [...result.failed, ...failed.map((title) => `skipped: ${title}`)] }
}

function titleOf(test: TestCase): string {
  const result = test.result()
  return result.state === 'skipped' && result.note ? `${test.fullName} (${result.note})` : test.fullName
}

export default class ResultReporter implements Reporter {
  onTestModuleEnd(module: TestModule): void {
    const { resultFile, part, long } = JSON.parse(process.env['TEST_PART']!) as RunningPart
    // Tests that the tag filter excludes do not count as skipped.
    const tests = [...module.children.allTests()].filter(
      ({ tags }) => long === undefined || tags.includes('long') === long,
    )
    const titlesOf = (...states: string[]): string[] =>
      tests.filter((test) => states.includes(test.result().state)).map(titleOf)
    const failed = titlesOf('failed')
    if (module.state() === 'failed' && failed.length === 0) failed.push('an import or a hook')
    // vitest prints errors only after the last file, which an interrupted run never reaches.
    for (const test of tests) {
      const { errors = [] } = test.result()
      for (const { stack, message, diff } of errors) console.error(test.fullName, stack ?? message, diff ?? '')
    }
    const [error] = [
      ...tests.flatMap((test) => test.result().errors ?? []),
      ...[module, ...module.children.allSuites()].flatMap((suite) => suite.errors()),
    ]
    addResult(resultFile, {
      part,
      file: fileKey(module.project.name, module.moduleId),
      passed: titlesOf('passed').length,
      failed,
      skipped: titlesOf('skipped', 'pending'),
      error:
        error &&
        [error.message, error.diff]
          .filter((text) => typeof text === 'string')
          .map((text) => text.slice(0, ERROR_CHARACTERS_MAX))
          .join('\n'),
      ms: module.diagnostic().duration,
    })
  }
}
