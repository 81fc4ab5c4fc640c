/**
 * Tests that postinst prints the next steps only on a first installation. Its paths are redirected to a temporary
 * directory.
 */
import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { temporaryDirectory } from '../../temporary.ts'

const SCRIPT = readFileSync(join(import.meta.dirname, '../../../lab/package/debian/postinst'), 'utf8')
const directory = temporaryDirectory('postinst')

test.each([
  ['a first installation', [], ['configure', ''], /dpr init[^]*dpr doctor[^]* dpr node start  /u],
  [
    'a first installation with systemd',
    ['run/systemd/system/'],
    ['configure', ''],
    /dpr init[^]* systemctl start dpr  /u,
  ],
  ['an update', [], ['configure', '1.0.0'], /^$/u],
  ['a host that has a configuration', ['etc/dpr/config.yaml'], ['configure', ''], /^$/u],
])('%s', (name, there, args, said) => {
  const root = join(directory, name.replaceAll(' ', '-'))
  for (const path of there) {
    mkdirSync(join(root, path, path.endsWith('/') ? '' : '..'), { recursive: true })
    if (!path.endsWith('/')) writeFileSync(join(root, path), '')
  }
  const script = SCRIPT.replace('/usr/lib/dpr/package/host activate', ':').replaceAll(
    / (?=\/(?:etc|run)\/\S+ \])/gu,
    ` ${root}`,
  )
  expect(execFileSync('sh', ['-c', script, 'postinst', ...args], { encoding: 'utf8' })).toMatch(said)
})
