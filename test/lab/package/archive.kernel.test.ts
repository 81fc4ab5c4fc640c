/** Tests the tarball on a host with SELinux. The files that systemd starts must be labeled as executables. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { DebianHost } from './debian-host.ts'
import { packVersions } from './packages.ts'

/**
 * Stand-in for restorecon(8), which goes by the policy of RHEL and Fedora, where nearly all that lies in /usr/lib is a library,
 * even what is in a directory `bin`.
 */
const RESTORECON = `#!/bin/sh
[ "$1" = -R ] && find "$2" -type f -path "*/program/*" >>/programs
`

let files: string
let host: DebianHost

beforeAll(async () => {
  files = mkdtempSync(join(tmpdir(), 'dpr-archive-'))
  await packVersions(files, ['1.0.0'])
  host = await DebianHost.start(['bookworm'], files, { init: ['/bin/sleep', 'infinity'] })
})

afterAll(async () => {
  await host.stop()
  rmSync(files, { recursive: true })
})

it('the launcher and Node are labeled as executables after the tarball is installed', () => {
  host.run(`printf '%s' '${RESTORECON}' >/usr/sbin/restorecon; chmod 755 /usr/sbin/restorecon`)
  // The archive has the same files as the package.
  host.run('dpkg-deb -x /mnt/1.0.0.deb /; /usr/lib/dpr/package/host activate')
  expect(host.run('dpr --version')).toContain('dpr 1.0.0')
  const started = host.run('readlink -f /usr/bin/dpr /usr/lib/dpr/current/node_modules/node-linux-*/bin/node')
  expect(host.run('cat /programs').split('\n')).toEqual(expect.arrayContaining(started.trim().split('\n')))
})
