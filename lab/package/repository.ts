/**
 * Builds a signed APT repository that any web server can serve: the packages, their metadata and the public key.
 * Existing versions are kept, so that hosts can downgrade.
 */
import { execFileSync } from 'node:child_process'
import { copyFileSync, mkdirSync, mkdtempDisposableSync, renameSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { gpg, type SigningKey } from './signing-key.ts'

/** Fields by which apt and unattended-upgrades know whose packages they are. */
const RELEASE = { Origin: 'DPR', Label: 'DPR', Suite: 'stable', Architectures: 'amd64 arm64' }

/** @param packages files of Debian packages to add */
export function writeRepository(directory: string, packages: readonly string[], key: SigningKey): void {
  mkdirSync(directory, { recursive: true })
  // Hosts read whole files meanwhile: in the same file system a new one takes its place at once.
  using work = mkdtempDisposableSync(join(directory, '.new-'))
  for (const file of packages) {
    copyFileSync(file, join(work.path, basename(file)))
    renameSync(join(work.path, basename(file)), join(directory, basename(file)))
  }
  writeFileSync(join(work.path, 'Packages'), ftparchive(directory, 'packages', '.'))
  const fields = Object.entries(RELEASE).flatMap(([name, value]) => [
    '-o',
    `APT::FTPArchive::Release::${name}=${value}`,
  ])
  // `Release` lists the files beside it, but not itself.
  writeFileSync(join(work.path, 'Release'), ftparchive(work.path, ...fields, 'release', '.'))
  const sign = ['--local-user', key.fingerprint, '--digest-algo', 'SHA512', '--output']
  gpg(key, ...sign, join(work.path, 'InRelease'), '--clearsign', join(work.path, 'Release'))
  gpg(key, ...sign, join(work.path, 'Release.gpg'), '--armor', '--detach-sign', join(work.path, 'Release'))
  writeFileSync(
    join(work.path, 'dpr.asc'),
    gpg(key, '--armor', '--export-options', 'export-minimal', '--export', key.fingerprint),
  )
  for (const name of ['dpr.asc', 'Packages', 'Release', 'Release.gpg', 'InRelease']) {
    renameSync(join(work.path, name), join(directory, name))
  }
}

function ftparchive(directory: string, ...args: string[]): Buffer {
  return execFileSync('apt-ftparchive', args, { cwd: directory, stdio: ['ignore', 'pipe', 'pipe'] })
}
