/** Tests the systemd calls of the installation script, with its paths redirected to a temporary directory. */
import { execFileSync } from 'node:child_process'
import { chmodSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, test } from 'vitest'
import { temporaryDirectory } from '../../temporary.ts'

const SCRIPT = readFileSync(join(import.meta.dirname, '../../../lab/package/host.sh'), 'utf8')
const directory = temporaryDirectory('host')

/**
 * Installs the package on a host where policy-rc.d, if there is one, ends with this code.
 * @returns commands that start the unit which waits for the boot
 */
function starts(name: string, policy?: number): string[] {
  const root = join(directory, name)
  const write = (path: string, text: string): void => {
    mkdirSync(dirname(join(root, path)), { recursive: true })
    writeFileSync(join(root, path), text)
    chmodSync(join(root, path), 0o755)
  }
  write('usr/lib/dpr/package/package.json', '{\n  "version": "1.0.0",\n}\n')
  write('usr/lib/dpr/package/cli/dpr', '#!/bin/sh\n')
  write('run/systemd/system/there', '')
  if (policy !== undefined) write('usr/sbin/policy-rc.d', `#!/bin/sh\nexit ${policy}\n`)
  write('bin/systemctl', `#!/bin/sh\necho "systemctl $*" >>${root}/asked\n`)
  write('bin/deb-systemd-invoke', `#!/bin/sh\necho "deb-systemd-invoke $*" >>${root}/asked\n`)
  const script = SCRIPT.replaceAll(/\/(?:usr\/(?:lib|local|sbin)|etc|run)\//gu, `${root}$&`)
  const env = { PATH: `${root}/bin:${process.env['PATH']}` }
  execFileSync('sh', ['-c', script, 'host', 'activate'], { env, stdio: 'pipe' })
  return readFileSync(join(root, 'asked'), 'utf8')
    .split('\n')
    .filter((line) => / start dpr-shutdown/u.test(line))
}

test('an installation during boot does not block on the unit that waits for boot to finish', () => {
  const queued = ['systemctl --no-block start dpr-shutdown.service']
  expect(starts('no-policy')).toEqual(queued)
  expect(starts('allowed', 104)).toEqual(queued)
  expect(starts('forbidden', 101)).toEqual([])
})
