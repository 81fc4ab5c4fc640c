/** Doctor findings about the bundled Node.js. */
import { describe, expect, it } from 'vitest'
import { evaluateNodeRelease, readReleaseDay, releaseLine } from '../../../../node/interfaces/doctor/node-release.ts'
import { said } from './findings.ts'

describe('the bundled Node.js', () => {
  it.each([
    ['released today', '2026-09-08', 'ok: Node.js 24.21.0, released 2026-09-08'],
    ['90 days old', '2026-06-10', 'ok: Node.js 24.21.0, released 2026-06-10'],
    ['91 days old', '2026-06-09', 'warning: the bundled Node.js 24.21.0 is 91 days old'],
    ['not bundled', undefined, 'ok: Node.js 24.21.0, not bundled with DPR'],
  ])('%s', (_, day, line) => {
    expect(said([evaluateNodeRelease('24.21.0', day, Date.parse('2026-09-08T20:00Z'))])).toEqual([line])
  })

  it('has its release date in its changelog', () => {
    expect(readReleaseDay()).toMatch(/^20\d\d-\d\d-\d\d$/u)
    expect(readReleaseDay('/nowhere/bin/node')).toBeUndefined()
    const heads = "## 2026-09-08, Version 24.21.0 'Krypton' (LTS), @a\n## 2025-06-09, Version 24.2.0 (Current), @b"
    expect(releaseLine(heads, '24.2.0')).toBe('## 2025-06-09, Version 24.2.0 (Current), @b')
  })
})
