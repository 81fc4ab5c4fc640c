/** Reads and updates the releases in the changelog, which follows https://keepachangelog.com. */

/** Heading of the pending changes. It names a version if package.json already has that version. */
const PENDING = /^## (?:\[Unreleased\]|\[[\d.]+\] - Unreleased)\n/mu

/**
 * Returns the changes of a version, without the section heading.
 * @returns undefined if the version has no section, or an empty one
 */
export function notesOf(changelog: string, version: string): string | undefined {
  return sectionBody(changelog, (section) => section.startsWith(`## [${version}]`))
}

/**
 * Dates the pending changes as `version`, and adds an empty section for the next changes.
 * @param day YYYY-MM-DD
 * @returns undefined if nothing has changed since the last release
 */
export function released(changelog: string, version: string, day: string): string | undefined {
  if (sectionBody(changelog, (section) => PENDING.test(section)) === undefined) return undefined
  return changelog.replace(PENDING, `## [Unreleased]\n\n## [${version}] - ${day}\n`)
}

/** True if `version` is MAJOR.MINOR.PATCH and later than every dated release in the changelog. */
export function isNext(version: string, changelog: string): boolean {
  if (!/^\d+\.\d+\.\d+$/u.test(version)) return false
  const releases = [...changelog.matchAll(/^## \[([\d.]+)\] - \d/gmu)].map(([, release]) => release!)
  return releases.every((release) => version.localeCompare(release, 'en', { numeric: true }) > 0)
}

function sectionBody(changelog: string, isWanted: (section: string) => boolean): string | undefined {
  const section = changelog.split(/^(?=## )/mu).find(isWanted) ?? ''
  return section.replace(/^.*\n+/u, '').trim() || undefined
}
