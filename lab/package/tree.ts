/**
 * The installation tree for one version and architecture: DPR with its bundled Node, systemd units, man pages and shell
 * completions. The Debian package, the RPM package and the tarball contain the same tree.
 */
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import {
  chmodSync,
  cpSync,
  existsSync,
  globSync,
  mkdirSync,
  mkdtempDisposableSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join, relative } from 'node:path'
import { pathToFileURL } from 'node:url'
import { gzipSync } from 'node:zlib'
import { BOOT_TARGET_LINK, BOOT_UNIT, BOOT_UNIT_LINK, NFTABLES_DROP_IN } from '../../node/host/boot/systemd-unit.ts'
import { releaseLine } from '../../node/interfaces/doctor/node-release.ts'
import { bundle, PROJECT } from './bundle.ts'
import { bashCompletion, zshCompletion } from './completion.ts'
import { licenses } from './licenses.ts'
import { manualPages, type CommandsById, type Topics } from './manual.ts'

/** Kinds of processors, by the names that Node, Debian and uname have for them. */
export const MACHINES = [
  { node: 'x64', debian: 'amd64', uname: 'x86_64' },
  { node: 'arm64', debian: 'arm64', uname: 'aarch64' },
] as const
export type Machine = (typeof MACHINES)[number]

const UNITS = ['dpr.service', 'dpr-shutdown.service', BOOT_UNIT] as const
/** SHA-256 of every released unit that users may have copied to /etc. Unmodified copies can be removed. */
const RELEASED_UNITS = [
  'db67ca5bfa201f9ad8aa8bda1e42cd558ea47eba4e51464bd5c6adf105ea8aa8',
  '4e785c5cf2dd99c10740a337571af86d4a7fe888fb754e746ec07b1d17c62539',
  '5a5ffb9f1612211648bc0899b326686c99af4c2315c51f48b5239ddaf8cf3470',
  'e75ee458b86324d013df1f2acc4dd994e0741361525c55a68cd3477cb5f2fa4f',
  'b4c63322b21216c5a3e5c2742275d65309d6b525cad4b53d2ac93729d33c386e',
  '04b1294f3bc5d26105d009f7ab2cdd32cf5779b06127f5dccad6f055385f2755',
  'beb4684c04973f9f6c179a8fdb89ebc3dc1032cb9c9957493ffba4d554fcc244',
  '22f20eb4b2723afbcd99688a0c060876297d110bb931847c4cc30ed3ea8ab9e4',
  '25babd7c5818b1ad7a0130f4be6558f4490ba5342cf8e1b762d7d18437e85e93',
  '832d56b6c3754799ed11fa43a4b57fcd2335d672f1ff75e978e4006bcff7ec6c',
  '01ef39320680dd691bc91f9610dfcdcb42f3788ae49724340e8e05eeb81e6d6a',
]

export interface Build {
  version: string
  /** Date of the commit: what is newer than that was made by the build. */
  date: Date
}

export interface Packing extends Build {
  /** Name and address, as `name <address>`. */
  maintainer: string
}

export const SUMMARY = 'distributed layer 4 load balancer without a balancer tier'
export const DESCRIPTION = `DPR (Distributed Packet Rewriting) balances connections across the servers
that it runs on. Every server runs one daemon, and a busy node redirects new
connections to its peers. There is no dedicated load balancer and no leader.
If a node fails, its virtual IP fails over to another node.`

/** Part of the tree that all machines have in common: the program without Node and koffi. */
export interface Program {
  directory: string
  /** Licenses of all that the program is made of. */
  licenses: string
}

export async function buildProgram(directory: string): Promise<Program> {
  return { directory, licenses: licenses(await bundle(directory)) }
}

/** @param root stands for `/` of a host */
export async function writeTree(root: string, program: Program, machine: Machine, build: Build): Promise<void> {
  // host.sh makes a directory for each version of the package.
  const place = join(root, 'usr/lib/dpr/package')
  cpSync(program.directory, place, { recursive: true })
  const path = join(place, 'package.json')
  // Fields on which npm would act are left out.
  const { name, description, license, type } = JSON.parse(readFileSync(path, 'utf8')) as Record<string, string>
  writeInto(path, `${JSON.stringify({ name, version: build.version, description, license, type }, null, 2)}\n`)
  for (const { uname } of MACHINES) {
    if (uname === machine.uname) continue
    rmSync(join(place, `dist/datapath/kernel/lib/libbpf-${uname}.so.1`))
    rmSync(join(place, 'cli/lib', uname), { recursive: true })
  }
  addNative(join(place, 'node_modules'), machine)
  // No directory becomes a link: dpkg would leave the directory of the version before.
  moveProgram(place, 'cli/dpr', 'program/dpr')
  moveProgram(place, `node_modules/node-linux-${machine.node}/bin/node`, 'program/bin/node')
  // `dpr doctor` reads the day of Node's release, which npm's package of Node has.
  const node = npmPackage(`node-linux-${machine.node}`)
  const release = JSON.parse(readFileSync(join(node, 'package.json'), 'utf8')) as { version: string }
  const line = releaseLine(readFileSync(join(node, 'CHANGELOG.md'), 'utf8'), release.version)!
  writeInto(join(place, 'program/CHANGELOG.md'), `${line}\n`)
  writeInto(join(place, 'host'), readFileSync(join(import.meta.dirname, 'host.sh')), 0o755)
  mkdirSync(join(root, 'usr/bin'), { recursive: true })
  symlinkSync('../lib/dpr/current/cli/dpr', join(root, 'usr/bin/dpr'))

  const share = join(root, 'usr/share')
  const { COMMANDS, TOPICS } = (await import(pathToFileURL(join(program.directory, 'dist/cli/commands.js')).href)) as {
    COMMANDS: Readonly<Record<string, () => Promise<{ default: CommandsById[string] }>>>
    TOPICS: Topics
  }
  const loaded = Object.entries(COMMANDS).map(async ([id, load]) => [id, (await load()).default] as const)
  const commands: CommandsById = Object.fromEntries(await Promise.all(loaded))
  for (const [name, text] of manualPages(commands, TOPICS, build)) {
    writeInto(join(share, 'man/man8', `${name}.8.gz`), gzipSync(text, { level: 9 }))
  }
  writeInto(join(share, 'bash-completion/completions/dpr'), bashCompletion(commands))
  writeInto(join(share, 'zsh/vendor-completions/_dpr'), zshCompletion(commands, TOPICS))

  const units = UNITS.map((name) => [name, readFileSync(join(PROJECT, 'docs', name), 'utf8')] as const)
  for (const [name, text] of units) writeInto(join(root, 'usr/lib/systemd/system', name), packagedUnit(text))
  for (const name of [BOOT_UNIT_LINK, BOOT_TARGET_LINK]) {
    const link = join(root, 'usr/lib/systemd/system', name)
    mkdirSync(dirname(link))
    symlinkSync(`../${BOOT_UNIT}`, link)
  }
  writeInto(
    join(root, 'usr/lib/systemd/system', NFTABLES_DROP_IN),
    readFileSync(join(PROJECT, 'docs/dpr-nftables.conf')),
  )
  const sums = units.map(([, text]) => createHash('sha256').update(text).digest('hex'))
  writeInto(join(place, 'former-units'), [...RELEASED_UNITS, ...sums, ''].join('\n'))

  const docs = join(share, 'doc/dpr')
  for (const name of globSync(['LICENSE', '*.md', 'docs/**/*.md', 'examples/**/*.*'], { cwd: PROJECT })) {
    writeInto(join(docs, name), readFileSync(join(PROJECT, name)))
  }
  writeInto(join(docs, 'copyright'), program.licenses)
}

/** A systemd unit as the package has it: as for a checkout, but for the paths; and enabled before there is a configuration. */
export function packagedUnit(text: string): string {
  return text
    .replaceAll('/usr/local/bin/dpr', '/usr/bin/dpr')
    .replace('file:/opt/dpr/', 'man:dpr(8) file:/usr/share/doc/dpr/')
    .replace(/^StartLimitIntervalSec=.*$/mu, '$&\n# Written by dpr init.\nConditionPathExists=/etc/dpr/config.yaml')
}

/**
 * Moves a program, and leaves a link in its place. With SELinux a service has the rights of one only if it begins with a
 * program, and in /usr/lib policies tell that by the path: those of RHEL and Fedora by a directory `program`, that of Debian by
 * `bin`.
 */
function moveProgram(place: string, name: string, target: string): void {
  const [from, to] = [join(place, name), join(place, target)]
  mkdirSync(dirname(to), { recursive: true })
  renameSync(from, to)
  symlinkSync(relative(dirname(from), to), from)
}

/** Adds Node and koffi, without what only a compiler or a reader needs. */
function addNative(modules: string, { node: arch }: Machine): void {
  const node = `node-linux-${arch}`
  const koffi = `@koromix/koffi-linux-${arch}`
  const binary = join(modules, node, 'bin/node')
  mkdirSync(dirname(binary), { recursive: true })
  // Symbols for a debugger are a sixth of Node.
  execFileSync('llvm-objcopy', ['--strip-unneeded', join(npmPackage(node), 'bin/node'), binary])
  chmodSync(binary, 0o755)
  const parts = [
    ['koffi', ['package.json', 'index.js', 'src/koffi/index.js', 'src/koffi/src/static.js']],
    [koffi, ['package.json', 'index.js', `linux_${arch}/koffi.node`]],
  ] as const
  for (const [name, files] of parts) {
    for (const file of files) writeInto(join(modules, name, file), readFileSync(join(npmPackage(name), file)))
  }
}

/**
 * The directory of an npm package of the lock file. Packages for other machines are not in `node_modules`: they are fetched
 * once, and kept.
 */
function npmPackage(name: string): string {
  const installed = join(PROJECT, 'node_modules', name)
  if (existsSync(installed)) return installed
  const { packages } = JSON.parse(readFileSync(join(PROJECT, 'package-lock.json'), 'utf8')) as {
    packages: Record<string, { version: string; integrity: string }>
  }
  const { version, integrity } = packages[`node_modules/${name}`]!
  const kept = join(homedir(), '.cache/dpr/npm', `${name.replace('/', '+')}-${version}`)
  if (existsSync(kept)) return kept
  mkdirSync(dirname(kept), { recursive: true })
  using work = mkdtempDisposableSync(`${kept}-`)
  try {
    execFileSync('npm', ['pack', '--silent', '--pack-destination', work.path, `${name}@${version}`], { stdio: 'pipe' })
    const [archive] = globSync('*.tgz', { cwd: work.path })
    const bytes = readFileSync(join(work.path, archive!))
    if (`sha512-${createHash('sha512').update(bytes).digest('base64')}` !== integrity) {
      throw new Error(`${name}@${version} from the registry does not match the checksum in package-lock.json`)
    }
    execFileSync('tar', ['-xzf', archive!, '--no-same-owner'], { cwd: work.path })
    renameSync(join(work.path, 'package'), kept)
  } catch (error) {
    // A concurrent build may have fetched the same package.
    if (!existsSync(kept)) throw error
  }
  return kept
}

export function writeInto(path: string, content: string | Uint8Array, mode = 0o644): void {
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, content)
  chmodSync(path, mode)
}
