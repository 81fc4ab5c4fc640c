/** The precedence and syntax of sysctl.d. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, test } from 'vitest'
import { configuredSysctl } from '../../../system/linux/sysctl-files.ts'
import { scratchDirectory } from '../../scratch.ts'

test.each<[string, Record<string, string>, number | undefined]>([
  ['comments and other keys', { 'etc/sysctl.d/a.conf': '#net.a = 1\nnet.ab = 1' }, undefined],
  ['slashes, a dash and spaces', { 'etc/sysctl.d/a.conf': ' -net/a\t= 1' }, 1],
  ['the last line wins', { 'etc/sysctl.conf': 'net.a=1\nnet.a=0' }, 0],
  ['the last name wins', { 'etc/sysctl.d/a.conf': 'net.a=0', 'usr/lib/sysctl.d/b.conf': 'net.a=1' }, 1],
  ['/etc hides a file', { 'etc/sysctl.d/a.conf': '', 'usr/lib/sysctl.d/a.conf': 'net.a=1' }, undefined],
])('%s', (_, files, value) => {
  const root = scratchDirectory('sysctl')
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), text)
  }
  expect(configuredSysctl('net/a', root)?.value).toBe(value)
})
