/** Builds the container image from two layers: a small Debian base system, and the tree of the Debian package. */
import { spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, mkdtempDisposableSync, readFileSync, renameSync, symlinkSync } from 'node:fs'
import { homedir, tmpdir } from 'node:os'
import { join } from 'node:path'
import { packDirectory } from './archive.ts'
import { defaultRepository } from './chart.ts'
import { writeOciArchive } from './oci.ts'
import { writeInto, writeTree, type Build, type Machine, type Program } from './tree.ts'
import { UnavailableError } from './unavailable.ts'

const CACHE = join(homedir(), '.cache/dpr/image')
const BASE_SCRIPT = join(import.meta.dirname, 'image/base.sh')
const ENTRYPOINT = '/usr/lib/dpr/entrypoint'
const SCRIPTS = { [ENTRYPOINT]: 'entrypoint.sh', '/usr/lib/dpr/guard': 'guard.sh', '/usr/sbin/nft': 'nft.sh' }

/**
 * @param isFast reuses the cached base layer, and does not compress
 * @returns the path of the archive
 */
export async function packImage(
  directory: string,
  program: Program,
  machine: Machine,
  build: Build,
  isFast: boolean,
): Promise<string> {
  const base = baseLayer(machine, isFast)
  const target = join(directory, `dpr-${build.version}-${machine.debian}.oci.tar`)
  using work = mkdtempDisposableSync(join(tmpdir(), 'dpr-image-'))
  const [root, layer] = [join(work.path, 'root'), join(work.path, 'dpr.tar')]
  await writeTree(root, program, machine, build)
  // On a host, `host activate` creates this link.
  symlinkSync('package', join(root, 'usr/lib/dpr/current'))
  for (const [path, source] of Object.entries(SCRIPTS)) {
    writeInto(join(root, path), readFileSync(join(import.meta.dirname, 'image', source)), 0o755)
  }
  packDirectory(root, layer, build.date)
  const config = {
    Entrypoint: [ENTRYPOINT],
    Cmd: ['dpr', 'node', 'start'],
    // The default compile cache is in the root file system, which the chart mounts read-only.
    Env: ['PATH=/usr/sbin:/usr/bin:/sbin:/bin', 'NODE_COMPILE_CACHE=/tmp/compile-cache'],
    Labels: {
      'org.opencontainers.image.title': 'DPR',
      'org.opencontainers.image.version': build.version,
    },
  }
  // A tag cannot contain a plus sign. The chart makes the same replacement.
  const name = { repository: defaultRepository(), tag: build.version.replaceAll('+', '_') }
  const image = { ...name, architecture: machine.debian, date: build.date, layers: [base, layer], config }
  writeOciArchive(target, image, !isFast)
  return target
}

/** Returns the path of the base layer. Only fast builds reuse it, so that a release has Debian's security updates. */
function baseLayer({ debian }: Machine, isFast: boolean): string {
  const recipe = createHash('sha256').update(readFileSync(BASE_SCRIPT)).digest('hex').slice(0, 12)
  const cached = join(CACHE, `base-${debian}-${recipe}.tar`)
  if (isFast && existsSync(cached)) return cached
  mkdirSync(CACHE, { recursive: true })
  using work = mkdtempDisposableSync(`${cached}-`)
  const { status, stderr } = spawnSync('sh', [BASE_SCRIPT, join(work.path, 'root'), debian], { encoding: 'utf8' })
  if (status !== 0) throw new UnavailableError(`the image needs packages from a Debian mirror: ${stderr.trim()}`)
  // With a fixed date, versions of DPR that have the same Debian packages share the layer.
  packDirectory(join(work.path, 'root'), join(work.path, 'base.tar'), new Date(0))
  renameSync(join(work.path, 'base.tar'), cached)
  return cached
}
