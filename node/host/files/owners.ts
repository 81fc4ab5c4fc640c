/**
 * Checks the ownership and permissions of the daemon's files. Unsafe permissions never stop the node from serving, and
 * files that the operator configured are used regardless of their owner. If a user other than root or the daemon's user
 * can modify a file, or may have done so, `dpr status`, the log and `dpr doctor` report it with a command to fix it.
 */
import type { Stats } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { lstat, readdir, readlink, stat } from '../../../system/files/reads.ts'
import { nameBefore, quarantineFile, trustedUsers } from '../../../system/files/stored-file.ts'
import type { Config } from '../../base/config/keys.ts'
import { someOf } from '../../base/format.ts'
import { withoutArguments } from '../../base/secrets.ts'
import { STORED_FILES } from '../../base/stored-files.ts'

const { secret: SECRETS, boot: RUNTIME } = STORED_FILES
const STATE_FILES = [...STORED_FILES.node, ...STORED_FILES.cluster]

/** Maximum number of symlinks followed while resolving a path, as in the kernel (path_resolution(7)). */
const LINKS_MAX = 40

const STORED: ReadonlySet<string> = new Set([...SECRETS, ...STATE_FILES, ...RUNTIME])

type Directories = Pick<Config, 'stateDirectory' | 'runtimeDirectory'>

/** An ownership or permission problem, and the command that fixes it. */
export interface OwnerFinding {
  found: string
  remedy: string
}

/**
 * Returns the user ids that may own the daemon's files. The daemon may run as a different user than the caller, so its
 * user id is inferred from files that it created.
 */
export function ownersOf({ stateDirectory, runtimeDirectory }: Directories): readonly number[] {
  const made = [join(runtimeDirectory, 'control.sock'), join(stateDirectory, 'identity.key')]
  const [user] = made.flatMap((path) => statsOf(path, lstat)?.uid ?? [])
  return user === undefined ? trustedUsers() : [...trustedUsers(), user]
}

/**
 * Reports if users other than `owners` can modify a file or directory. Returns undefined if they cannot, or if the path
 * does not exist.
 */
export function othersCanWrite(path: string, owners: readonly number[] = trustedUsers()): OwnerFinding | undefined {
  const stats = statsOf(path)
  return stats && writableBy(path, stats, owners)
}

/** Checks the owner and mode of a file. This covers ACLs too, because the group bits are the ACL mask (acl(5)). */
function writableBy(path: string, stats: Stats, owners: readonly number[]): OwnerFinding | undefined {
  const bits = (stats.mode & 0o7777).toString(8).padStart(4, '0')
  const parts = [
    ...(owners.includes(stats.uid) ? [] : [{ found: `belongs to user ${stats.uid}`, remedy: chown(path) }]),
    ...((stats.mode & 0o022) === 0 ? [] : [{ found: `has mode ${bits}`, remedy: `chmod go-w ${path}` }]),
  ]
  if (parts.length === 0) return undefined
  const [found, remedy] = [parts.map((part) => part.found), parts.map((part) => part.remedy)]
  return { found: `${path} ${found.join(' and ')}`, remedy: remedy.join(' && ') }
}

/**
 * Finds parent directories that let users other than `owners` replace one of the paths. Returns one finding per
 * directory.
 */
export function checkParentDirectories(paths: readonly string[], owners: readonly number[]): readonly OwnerFinding[] {
  const parentFindings = new Map<string, OwnerFinding & { to: string[] }>()
  for (const path of new Set(paths)) {
    for (const step of stepsTo(resolve(path))) {
      const finding = replaceableBy(step, owners)
      if (finding === undefined) continue
      const known = parentFindings.get(finding.found)
      if (known === undefined) parentFindings.set(finding.found, { ...finding, to: [path] })
      else if (!known.to.includes(path)) known.to.push(path)
    }
  }
  return [...parentFindings.values()].map(({ found, remedy, to }) => ({
    found: `${found}: other users can replace ${someOf(to.map(withoutArguments))}`,
    remedy,
  }))
}

/** One component lookup during path resolution. */
interface Step {
  directory: string
  path: string
  /** lstat result of the component; symlinks are not followed. */
  stats: Stats
}

/**
 * Resolves a path one component at a time, following symlinks, until a component is missing. Each `directory` is
 * canonical.
 */
function* stepsTo(path: string): Generator<Step, void> {
  const names = path.split('/')
  let directory = '/'
  for (let links = 0; names.length > 0 && links <= LINKS_MAX;) {
    const name = names.shift()!
    if (name === '' || name === '.') continue
    if (name === '..') {
      directory = dirname(directory)
      continue
    }
    const next = join(directory, name)
    const stats = statsOf(next, lstat)
    if (stats === undefined) return
    yield { directory, path: next, stats }
    if (stats.isSymbolicLink()) {
      const target = readlink(next)
      names.unshift(...target.split('/'))
      if (target.startsWith('/')) directory = '/'
      links++
    } else directory = next
  }
}

function replaceableBy({ directory, path, stats }: Step, owners: readonly number[]): OwnerFinding | undefined {
  const above = statsOf(directory)
  const finding = above && writableBy(directory, above, owners)
  const isSticky = above !== undefined && (above.mode & 0o1000) !== 0 && owners.includes(above.uid)
  if (finding === undefined || !isSticky) return finding
  // In a sticky directory such as /tmp, users can replace only their own entries, so the risk depends on the entry's
  // owner. Check only symlinks here, because the owners of files and directories are checked elsewhere.
  if (!stats.isSymbolicLink() || owners.includes(stats.uid)) return undefined
  return {
    found: `${path} is a symlink owned by user ${stats.uid}`,
    remedy: `re-create the symlink: rm ${path}, then ln -s`,
  }
}

/**
 * Quarantines (renames) state files that belong to an untrusted user. private-file.ts handles secrets when it reads
 * them. Call this at startup, while holding the single-instance lock.
 */
export function quarantineUntrustedFiles({ stateDirectory, runtimeDirectory }: Directories): void {
  const trusted = trustedUsers()
  for (const path of [...pathsOf(stateDirectory, STATE_FILES), ...pathsOf(runtimeDirectory, RUNTIME)]) {
    if (foreignOwner(path, trusted) !== undefined) quarantineFile(path)
  }
}

/** Finds the daemon's files that users other than `owners` can modify or may have modified. */
export function checkOwnership(
  config: Directories & Pick<Config, 'clusterKeyFile' | 'gossip'>,
  owners: readonly number[] = trustedUsers(),
): readonly OwnerFinding[] {
  const { stateDirectory, runtimeDirectory } = config
  const directories = [...new Set([stateDirectory, runtimeDirectory])]
  const stored = [...pathsOf(stateDirectory, [...SECRETS, ...STATE_FILES]), ...pathsOf(runtimeDirectory, RUNTIME)]
  return [
    ...checkKeyOwnership(config, owners),
    ...directories
      .flatMap((path) => othersCanWrite(path, owners) ?? [])
      .map(({ found, remedy }) => ({ found: `${found}: other users can replace this node's files in it`, remedy })),
    ...stored.flatMap((path) => {
      const uid = foreignOwner(path, owners)
      if (uid === undefined) return []
      const found = `${path} belongs to user ${uid}, who may have planted it`
      return [{ found, remedy: `run ${chown(path)} if the file is genuine, otherwise remove it` }]
    }),
    ...directories.flatMap(checkQuarantine),
  ]
}

/** Reports cluster key files that belong to an untrusted user. @param owners the trusted users */
export function checkKeyOwnership(
  { clusterKeyFile, gossip }: Pick<Config, 'clusterKeyFile' | 'gossip'>,
  owners: readonly number[],
): readonly OwnerFinding[] {
  return [clusterKeyFile, ...gossip.otherClusterKeyFiles].flatMap((path) => {
    const uid = statsOf(path)?.uid
    if (uid === undefined || owners.includes(uid)) return []
    return [{ found: `${path} belongs to user ${uid}, who can read and change it`, remedy: chown(path) }]
  })
}

/** Reports files that were quarantined at startup, until the operator removes or restores them. */
function checkQuarantine(directory: string): readonly OwnerFinding[] {
  // List only DPR's own file names, so that an attacker cannot inflate the message by planting other files.
  const aside = namesIn(directory).filter((name) => STORED.has(nameBefore(name) ?? ''))
  if (aside.length === 0) return []
  const [first] = aside.map((name) => join(directory, name))
  const restored = `${chown(first!)} && mv ${first} ${nameBefore(first!)}`
  return [
    {
      found: `${directory} contains ${someOf(aside)}: quarantined as damaged or possibly planted by another user`,
      remedy: `rm -r ${directory}/*.untrusted-*; or, to restore a file, stop the daemon and run ${restored}`,
    },
  ]
}

/** Lists a directory in sorted order. Returns an empty list if it cannot be read. */
export function namesIn(directory: string): readonly string[] {
  try {
    return readdir(directory).toSorted()
  } catch {
    return []
  }
}

function pathsOf(directory: string, names: readonly string[]): readonly string[] {
  return names.map((name) => join(directory, name))
}

/** Returns the owner of a directory entry, without following symlinks, if the owner is not in `owners`. */
function foreignOwner(path: string, owners: readonly number[]): number | undefined {
  const uid = statsOf(path, lstat)?.uid
  return uid === undefined || owners.includes(uid) ? undefined : uid
}

/** Calls stat. Returns undefined if the file is missing or inaccessible. */
function statsOf(path: string, read = stat): Stats | undefined {
  try {
    return read(path)
  } catch {
    return undefined
  }
}

function chown(path: string): string {
  const user = process.geteuid!()
  return `chown ${user === 0 ? 'root' : user} ${path}`
}
