/**
 * Checks the age of the bundled Node.js runtime. Node.js handles network input and gets frequent security fixes, but
 * the distribution does not update the bundled copy.
 */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ok, warning, type CheckResult } from './check.ts'

/** Maximum age before a warning. Node.js has a release about every four weeks, and several security releases a year. */
const DAYS_MAX = 90
const DAY_MS = 86_400_000

/** @returns the release date as YYYY-MM-DD; undefined if this Node.js is not the one bundled with DPR */
export function readReleaseDay(program = process.execPath, version = process.versions.node): string | undefined {
  try {
    return releaseLine(readFileSync(join(dirname(program), '../CHANGELOG.md'), 'utf8'), version)?.slice(3, 13)
  } catch {
    return undefined
  }
}

/**
 * @param changelog the CHANGELOG.md from the Node.js npm package
 * @returns the heading of the release, such as `## 2026-09-08, Version 24.21.0 'Krypton' (LTS), @aduh95`
 */
export function releaseLine(changelog: string, version: string): string | undefined {
  return changelog.split('\n').find((line) => /^## \d{4}-\d\d-\d\d, /u.test(line) && line.includes(` ${version} `))
}

export function evaluateNodeRelease(version: string, day: string | undefined, nowMs: number): CheckResult {
  if (day === undefined) return ok(`Node.js ${version}, not bundled with DPR`)
  const days = Math.floor((nowMs - Date.parse(day)) / DAY_MS)
  if (days <= DAYS_MAX) return ok(`Node.js ${version}, released ${day}`)
  return warning(`the bundled Node.js ${version} is ${days} days old`, 'upgrade DPR to get a newer Node.js')
}
