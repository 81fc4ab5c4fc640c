/**
 * `npm run package`: builds the Debian and RPM packages, the tarball for other distributions and the Kubernetes
 * artifacts in `packages/`, by default for this machine's architecture. It also updates the APT repository in
 * `packages/apt`, which holds all Debian packages built so far. Builds are reproducible for a given commit and state of
 * the Debian archive.
 *
 * The default is all `ARTIFACTS`; `tar` and `apt` are made from `deb`. `--fast` compresses little, reuses the image's base
 * layer, and makes `deb` the default. `--kubernetes` is the same as the artifact `kubernetes`, which includes `image`.
 */
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempDisposableSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { PROJECT } from './bundle.ts'
import { packChart, writeManifest } from './chart.ts'
import { currentBuild, maintainer } from './commit.ts'
import { packDebian } from './debian.ts'
import { packImage } from './image.ts'
import { writeRepository } from './repository.ts'
import { packRpm } from './rpm.ts'
import { KEPT_HOME, signingKey } from './signing-key.ts'
import { buildProgram, MACHINES, writeTree, type Program } from './tree.ts'
import { UnavailableError } from './unavailable.ts'

const ARTIFACTS = ['deb', 'rpm', 'tar', 'apt', 'image', 'kubernetes'] as const
const OPTIONS = {
  fast: { type: 'boolean', default: false },
  key: { type: 'string' },
  kubernetes: { type: 'boolean', default: false },
  machine: { type: 'string', default: process.arch },
  version: { type: 'string' },
  out: { type: 'string', default: join(PROJECT, 'packages') },
} as const
const USAGE = `usage: npm run package -- [${ARTIFACTS.join('|')}]... [--machine x64|arm64|all]
       [--key GPG-KEY] [--fast] [--version VERSION] [--out DIRECTORY]`

const { values, positionals } = readArguments()
const unknown = positionals.find((name) => !ARTIFACTS.some((artifact) => artifact === name))
if (unknown !== undefined) refuse(`unknown artifact ${unknown}; use ${ARTIFACTS.join(', ')}`)
const named = [...positionals, ...(values.kubernetes ? ['kubernetes'] : [])]
const wanted: readonly string[] = named.length > 0 ? named : values.fast ? ['deb'] : ARTIFACTS
const wants = (...names: (typeof ARTIFACTS)[number][]): boolean => names.some((name) => wanted.includes(name))
const machines = MACHINES.filter(({ node }) => values.machine === node || values.machine === 'all')
if (machines.length === 0)
  refuse(`--machine is ${values.machine}; use one of ${MACHINES.map(({ node }) => node).join(', ')}, all`)
const key = wants('apt') ? signingKey(values.key) : undefined
if (wants('apt') && key === undefined)
  refuse(`gpg has no secret key ${values.key ?? `in ${KEPT_HOME}`}: specify one with --key`)
const build = currentBuild()
build.version = values.version ?? build.version
const out = resolve(values.out)
using work = mkdtempDisposableSync(join(tmpdir(), 'dpr-package-'))
mkdirSync(out, { recursive: true })
progress('bundling the program')
const program = await buildProgram(join(work.path, 'program'))
if (wants('deb', 'rpm', 'tar', 'apt')) await packForHosts(program)
if (wants('image', 'kubernetes')) await packForContainers(program)

function readArguments() {
  try {
    return parseArgs({ options: OPTIONS, allowPositionals: true })
  } catch {
    return refuse(USAGE)
  }
}

function refuse(message: string): never {
  console.error(message)
  process.exit(2)
}

/** Standard output lists only the files that were built. */
function progress(step: string): void {
  console.error(`${process.uptime().toFixed(0).padStart(4)} s  ${step}`)
}

async function packForHosts(program: Program): Promise<void> {
  const compression = values.fast && !wants('tar') ? ['-Zgzip', '-z1'] : ['-Zxz']
  const packing = { ...build, maintainer: maintainer() }
  const packages: string[] = []
  for (const machine of machines) {
    const root = join(work.path, machine.node)
    progress(`collecting the files for ${machine.uname}`)
    await writeTree(root, program, machine, build)
    if (wants('rpm')) {
      progress('compressing the RPM package')
      const rpm = join(out, `dpr-${build.version}-1.${machine.uname}.rpm`)
      packRpm(root, rpm, machine, packing)
      console.log(rpm)
    }
    if (!wants('deb', 'tar', 'apt')) continue
    progress('compressing the Debian package')
    const debian = join(out, `dpr_${build.version}_${machine.debian}.deb`)
    packDebian(root, debian, machine, { ...packing, compression })
    console.log(debian)
    packages.push(debian)
    if (!wants('tar')) continue
    // The files of the package are an archive already.
    const archive = join(out, `dpr-${build.version}-${machine.uname}.tar.xz`)
    writeFileSync(archive, execFileSync('llvm-ar', ['p', debian, 'data.tar.xz'], { maxBuffer: 2 ** 30 }))
    console.log(archive)
    rmSync(root, { recursive: true })
  }
  if (key !== undefined) {
    progress('signing the APT repository')
    const repository = join(out, 'apt')
    writeRepository(repository, packages, key)
    console.log(`${repository}/  APT repository, signed by ${key.fingerprint}: see docs/installation.md`)
  }
}

/** A missing tool is an error only if the artifact was named, because users without Kubernetes have no Helm. */
async function packForContainers(program: Program): Promise<void> {
  try {
    progress('building the image')
    for (const machine of machines) console.log(await packImage(out, program, machine, build, values.fast))
    if (!wants('kubernetes')) return
    progress('building the Helm chart')
    const chart = packChart(out, build)
    console.log(chart)
    console.log(writeManifest(chart))
  } catch (error) {
    if (!(error instanceof UnavailableError)) throw error
    console.error(
      `${wants('kubernetes') ? 'The Kubernetes artifacts are incomplete' : 'No image was built'}: ${error.message}`,
    )
    if (named.length > 0) process.exitCode = 1
  }
}
