/**
 * `npm run package`: builds the Debian package and the tarball for other distributions in `packages/`, by default for
 * this machine's architecture. It also updates the APT repository in `packages/apt`, which holds all packages built so
 * far. Builds are reproducible for a given commit.
 *
 *     npm run package -- [--machine x64|arm64|all] [--key GPG-KEY] [--fast] [--version V] [--out DIRECTORY]
 */
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { PROJECT } from './bundle.ts'
import { packDebian } from './debian.ts'
import { writeRepository } from './repository.ts'
import { KEPT_HOME, signingKey } from './signing-key.ts'
import { buildProgram, MACHINES, writeTree } from './tree.ts'

const { values } = parseArgs({
  options: {
    fast: { type: 'boolean', default: false },
    key: { type: 'string' },
    machine: { type: 'string', default: process.arch },
    version: { type: 'string' },
    out: { type: 'string', default: join(PROJECT, 'packages') },
  },
})
const machines = MACHINES.filter(({ node }) => values.machine === node || values.machine === 'all')
if (machines.length === 0) {
  console.error(`--machine is ${values.machine}; use one of ${MACHINES.map(({ node }) => node).join(', ')}, all`)
  process.exit(2)
}
const key = values.fast ? undefined : signingKey(values.key)
if (!values.fast && key === undefined) {
  console.error(`gpg has no secret key ${values.key ?? `in ${KEPT_HOME}`}: specify one with --key`)
  process.exit(2)
}
const commit = git('log', '-1', '--format=%ct %h %cn <%ce>').split(' ')
const date = new Date(Number(commit[0]) * 1_000)
const build = { version: values.version ?? versionOf(date, commit[1]!), date }
const maintainer =
  process.env['DEBEMAIL'] === undefined
    ? commit.slice(2).join(' ')
    : `${process.env['DEBFULLNAME'] ?? 'DPR'} <${process.env['DEBEMAIL']}>`
const compression = values.fast ? ['-Zgzip', '-z1'] : ['-Zxz']
const out = resolve(values.out)
const work = mkdtempSync(join(tmpdir(), 'dpr-package-'))
try {
  mkdirSync(out, { recursive: true })
  const program = await buildProgram(join(work, 'program'))
  const packages: string[] = []
  for (const machine of machines) {
    const root = join(work, machine.node)
    await writeTree(root, program, machine, build)
    const debian = join(out, `dpr_${build.version}_${machine.debian}.deb`)
    packDebian(root, debian, machine, { ...build, maintainer, compression })
    console.log(debian)
    packages.push(debian)
    if (values.fast) continue
    // The files of the package are an archive already.
    const archive = join(out, `dpr-${build.version}-${machine.uname}.tar.xz`)
    writeFileSync(archive, execFileSync('llvm-ar', ['p', debian, 'data.tar.xz'], { maxBuffer: 2 ** 30 }))
    console.log(archive)
    rmSync(root, { recursive: true })
  }
  if (key !== undefined) {
    const repository = join(out, 'apt')
    writeRepository(repository, packages, key)
    console.log(`${repository}/  APT repository, signed by ${key.fingerprint}: see docs/upgrades.md`)
  }
} finally {
  rmSync(work, { recursive: true, force: true })
}

/** Version of what is packed: for a release that of package.json; what comes after it sorts by its date. */
function versionOf(commitDate: Date, hash: string): string {
  const { version } = JSON.parse(readFileSync(join(PROJECT, 'package.json'), 'utf8')) as { version: string }
  if (git('tag', '--points-at', 'HEAD').split('\n').includes(`v${version}`)) return version
  const time = commitDate.toISOString().replaceAll(/[-:T]/gu, '').slice(0, 12)
  return `${version}+${time}.${hash}`
}

function git(...args: string[]): string {
  return execFileSync('git', args, { cwd: PROJECT, encoding: 'utf8' }).trim()
}
