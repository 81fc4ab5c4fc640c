/** Tests the detection of tcx programs, which run before all tc filters, in a separate network namespace. */
import { execFileSync } from 'node:child_process'
import { expect, it } from 'vitest'

const IN_NAMESPACE = new URL('early-programs-main.ts', import.meta.url).pathname

it('tcx ingress programs are detected', () => {
  const said = execFileSync('unshare', ['--net', process.execPath, IN_NAMESPACE], { encoding: 'utf8' })
  expect(JSON.parse(said)).toEqual({ before: false, after: true })
})
