/** Builds packages from the current sources and from earlier commits. */
import { execFileSync } from 'node:child_process'
import { copyFileSync, cpSync, rmSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { PROJECT } from '../../../lab/package/bundle.ts'
import { packDebian } from '../../../lab/package/debian.ts'
import { licenses } from '../../../lab/package/licenses.ts'
import { packRpm } from '../../../lab/package/rpm.ts'
import { buildProgram, MACHINES, writeInto, writeTree, type Program } from '../../../lab/package/tree.ts'

/** Packs these sources as several versions, each as `VERSION.deb` or `VERSION.rpm` in the directory. */
export async function packVersions(
  directory: string,
  versions: readonly string[],
  format: 'deb' | 'rpm' = 'deb',
  architecture: string = process.arch,
): Promise<void> {
  const program = await programIn(join(directory, 'program'))
  const machine = MACHINES.find(({ node }) => node === architecture)!
  for (const version of versions) {
    const root = join(directory, version)
    const build = { version, date: new Date('2026-12-20T12:00:00Z') }
    await writeTree(root, program, machine, build)
    // Real versions differ in their file names, too.
    writeInto(join(root, `usr/lib/dpr/package/only-in-${version}`), '')
    const target = join(directory, `${version}.${format}`)
    const packing = { ...build, maintainer: 'Nobody <nobody@example.org>' }
    // The packages are not compressed, since tests install them at once.
    if (format === 'rpm') packRpm(root, target, machine, packing, 'w.ufdio')
    else packDebian(root, target, machine, { ...packing, compression: ['-Znone'] })
    rmSync(root, { recursive: true })
  }
  rmSync(program.directory, { recursive: true })
}

/** Reuses the bundle that test/run.ts has built for the labs, if any. The licenses then omit the bundled npm packages. */
async function programIn(directory: string): Promise<Program> {
  const installed = process.env['DPR_LAB_INSTALLED']
  if (installed === undefined) return buildProgram(directory)
  for (const name of ['cli', 'dist', 'package.json'])
    cpSync(join(installed, name), join(directory, name), { recursive: true })
  return { directory, licenses: licenses([]) }
}

/** Copies these sources with their npm packages, as somebody's clone has them. */
export function copyCheckout(directory: string): void {
  const script = `mkdir "$0"
    git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$0"
    # Links, unless that is another file system.
    cp -al node_modules "$0/" 2>/dev/null || cp -a node_modules "$0/"`
  execFileSync('sh', ['-ec', script, directory], { cwd: PROJECT, stdio: 'inherit' })
}

/** Puts the package of an earlier commit into the directory, as `COMMIT.deb`. It is made once and kept. */
export function olderPackage(directory: string, commit: string): void {
  const kept = join(homedir(), '.cache/dpr/packages', `${commit}.deb`)
  execFileSync('sh', [join(import.meta.dirname, 'fetch-package.sh'), commit, kept], { stdio: 'inherit' })
  copyFileSync(kept, join(directory, `${commit}.deb`))
}
