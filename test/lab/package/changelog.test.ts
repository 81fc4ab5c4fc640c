/** Tests how a release updates the changelog, and which version numbers may follow the current one. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { isNext, notesOf, released } from '../../../lab/package/changelog.ts'

const BEFORE = '# Changelog\n\n## [Unreleased]\n\n### Added\n\n- A thing.\n\n## [0.1.0] - 2026-11-22\n\n- All.\n'

test('a release dates the unreleased changes and adds an empty Unreleased section', () => {
  const after = released(BEFORE, '0.2.0', '2026-12-22')!
  expect(after).toBe(BEFORE.replace('## [Unreleased]', '## [Unreleased]\n\n## [0.2.0] - 2026-12-22'))
  expect(notesOf(after, '0.2.0')).toBe('### Added\n\n- A thing.')
  expect(notesOf(after, '0.1.0')).toBe('- All.')
})

test('a version that is still marked as unreleased can be released, once', () => {
  const pending = BEFORE.replace('[Unreleased]', '[0.2.0] - Unreleased')
  expect(isNext('0.2.0', pending)).toBe(true)
  const after = released(pending, '0.2.0', '2026-12-22')!
  expect(after).toBe(released(BEFORE, '0.2.0', '2026-12-22'))
  expect(isNext('0.2.0', after)).toBe(false)
})

test('a release without changes is refused', () => {
  const after = released(BEFORE, '0.2.0', '2026-12-22')!
  expect(released(after, '0.3.0', '2026-12-23')).toBeUndefined()
  expect(released('# Changelog\n', '0.3.0', '2026-12-23')).toBeUndefined()
})

test("the project's changelog has the expected format", () => {
  const changelog = readFileSync(join(import.meta.dirname, '../../../CHANGELOG.md'), 'utf8')
  const { version } = JSON.parse(readFileSync(join(import.meta.dirname, '../../../package.json'), 'utf8'))
  expect(notesOf(changelog, version), 'a section for the version in package.json').toBeDefined()
  expect(notesOf(changelog, '0.1.0')).toBeDefined()
})

test.each([
  ['0.1.1', true],
  ['0.2.0', true],
  ['1.0.0', true],
  ['0.10.0', true],
  ['0.1.0', false],
  ['0.0.9', false],
  ['v0.2.0', false],
  ['0.2', false],
  ['0.2.0-rc.1', false],
  ['', false],
])('%s may follow 0.1.0: %s', (version, is) => {
  expect(isNext(version, BEFORE)).toBe(is)
})
