/** Tests the file modes in the Debian package. The tarball contains the same files. */
import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { packDebian } from '../../../lab/package/debian.ts'
import { MACHINES } from '../../../lab/package/tree.ts'
import { temporaryDirectory } from '../../temporary.ts'

const directory = temporaryDirectory('debian')

test.each(['002', '077'])('packaged files are world-readable and writable only by root, with umask %s', (umask) => {
  const before = process.umask(umask)
  onTestFinished(() => void process.umask(before))
  const root = join(directory, `root-${umask}`)
  mkdirSync(join(root, 'usr/bin'), { recursive: true })
  writeFileSync(join(root, 'usr/bin/program'), '')
  chmodSync(join(root, 'usr/bin/program'), 0o775)
  writeFileSync(join(root, 'usr/text'), '')
  const target = join(directory, `${umask}.deb`)
  const packing = { version: '1.0.0', date: new Date(0), maintainer: 'Nobody <nobody@example.org>' }
  packDebian(root, target, MACHINES[0], { ...packing, compression: ['-Znone'] })
  const listed = execFileSync('dpkg-deb', ['--contents', target], { encoding: 'utf8' }).trim().split('\n')
  const modes = new Map(listed.map((line) => [line.split(' ').at(-1), line.slice(0, 10)]))
  expect(modes.get('./')).toBe('drwxr-xr-x')
  expect(modes.get('./usr/')).toBe('drwxr-xr-x')
  expect(modes.get('./usr/bin/program')).toBe('-rwxr-xr-x')
  expect(modes.get('./usr/text')).toBe('-rw-r--r--')
  expect([...modes.values()].filter((mode) => !/^(?:drwxr-xr-x|-rwxr-xr-x|-rw-r--r--)$/u.test(mode))).toEqual([])
})
