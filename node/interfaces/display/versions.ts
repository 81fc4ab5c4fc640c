/**
 * Compares the versions that nodes report. The same code has three forms: `0.1.0+2d37f33` in a git checkout,
 * `0.1.0+202612201405.2d37f33` in a package, and `0.1.0` in a release or an npm installation. This module does no I/O
 * and also runs in the browser.
 */
const COMMIT_DIGITS = 7

function partsOf(version: string): { release: string; commit: string | undefined } {
  const [release, build] = version.split('+', 2)
  return { release: release!, commit: build?.split('.').at(-1)!.slice(0, COMMIT_DIGITS) }
}

/** Whether two versions may be the same code. A version without a commit matches every commit of its release. */
function isSameVersion(one: string, other: string): boolean {
  const [a, b] = [partsOf(one), partsOf(other)]
  return a.release === b.release && (a.commit === undefined || b.commit === undefined || a.commit === b.commit)
}

/** Groups the items that run the same code, under one version of each group. */
export function groupByVersion<Item>(items: readonly Item[], versionOf: (item: Item) => string): Map<string, Item[]> {
  // A version without a commit must not join two commits into one group.
  const versions = [...new Set(items.map(versionOf))].toSorted(
    (a, b) => Number(b.includes('+')) - Number(a.includes('+')),
  )
  return Map.groupBy(items, (item) => versions.find((version) => isSameVersion(version, versionOf(item)))!)
}

/**
 * Whether `version` is older than `than`. Compares version numbers, then the build times of packages. Commit hashes
 * alone cannot be ordered.
 */
export function isOlder(version: string, than: string): boolean {
  const [one, other] = [version, than].map((text) => {
    const [, major, minor, patch, time] = /^(\d+)\.(\d+)\.(\d+)(?:[^+]*\+(\d{8,12})\.)?/u.exec(text) ?? []
    // The first packages had only a date.
    return [major, minor, patch, time?.padEnd(12, '0')].map(Number)
  }) as [number[], number[]]
  const place = one.findIndex((part, at) => part !== other[at])
  return !isSameVersion(version, than) && place !== -1 && one[place]! < other[place]!
}
