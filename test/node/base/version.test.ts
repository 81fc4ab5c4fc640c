import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, it } from 'vitest'
import { versionAt } from '../../../node/base/version.ts'
import { scratchDirectory } from '../../scratch.ts'

const [ONE, OTHER] = ['1'.repeat(40), 'a'.repeat(40)]

it.each<[name: string, files: Record<string, string>, version: string]>([
  ['an installed package', {}, '1.2.3'],
  ['a branch', { HEAD: 'ref: refs/heads/main\n', 'refs/heads/main': `${ONE}\n` }, '1.2.3+1111111'],
  [
    'a branch in packed-refs',
    {
      HEAD: 'ref: refs/heads/main\n',
      'packed-refs': `# pack-refs\n${OTHER} refs/heads/not/main\n${ONE} refs/heads/main\n`,
    },
    '1.2.3+1111111',
  ],
  ['a detached HEAD', { HEAD: `${OTHER}\n` }, '1.2.3+aaaaaaa'],
  ['a branch without commits', { HEAD: 'ref: refs/heads/main\n' }, '1.2.3'],
])('%s', (_name, files, version) => {
  const root = scratchDirectory('version')
  writeFileSync(join(root, 'package.json'), '{ "version": "1.2.3" }')
  for (const [name, text] of Object.entries(files)) {
    const path = join(root, '.git', name)
    mkdirSync(dirname(path), { recursive: true })
    writeFileSync(path, text)
  }
  expect(versionAt(root)).toBe(version)
})
