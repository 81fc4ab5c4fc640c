/**
 * Checks that SELinux allows the daemon to run under systemd. The JIT compiler in Node.js needs an SELinux domain with
 * the `execmem` permission. A service's domain depends on the SELinux file types of its executables. Files that were
 * unpacked or copied inherit the type of their directory. With that type, the service stays in systemd's own domain,
 * which denies `execmem`.
 */
import { existsSync, readFileSync, readSync, realpathSync, writeSync } from 'node:fs'
import { openFile } from '../../../system/files/open-file.ts'
import { errnoOf } from '../../base/errors.ts'
import { ask } from '../../host/firewall/read-firewall.ts'
import { ok, problem, warning, type CheckResult } from './check.ts'

/** Mount point of selinuxfs, used to query the loaded policy. */
const SELINUX = '/sys/fs/selinux'
const ANSWER_BYTES_MAX = 4_096

export interface SelinuxFacts {
  isEnforcing: boolean
  /** Executables in the order in which they run: the launcher, then Node.js. */
  programs: readonly string[]
  /** Domain of the service with the current file labels. */
  now: Domain
  /** Domain of the service with the policy's default labels for these paths; undefined if `matchpathcon` fails. */
  byPolicy: Domain | undefined
}

interface Domain {
  name: string
  executesMemory: boolean
}

/**
 * @param launcher path of the launcher script, if DPR was started through it
 * @returns undefined if SELinux is absent or cannot be queried
 */
export async function readSelinux(launcher: string | undefined): Promise<SelinuxFacts | undefined> {
  if (!existsSync(`${SELINUX}/enforce`)) return undefined
  try {
    const isEnforcing = readFileSync(`${SELINUX}/enforce`, 'latin1').startsWith('1')
    const programs = [...(launcher === undefined ? [] : [realpathSync(launcher)]), process.execPath]
    const labels = await ask('stat', '-c', '%C', ...programs)
    if (labels === undefined) return undefined
    const wanted = await ask('matchpathcon', '-n', ...programs)
    return {
      isEnforcing,
      programs,
      now: domainWith(labels),
      byPolicy: wanted === undefined ? undefined : domainWith(wanted),
    }
  } catch (error) {
    // A container may see selinuxfs without permission to query it, and a file may be unlabeled.
    if (errnoOf(error) !== undefined) return undefined
    throw error
  }
}

/** @param labels SELinux labels of the executables, one per line */
function domainWith(labels: string): Domain {
  const systemd = readFileSync('/proc/1/attr/current', 'latin1').replace('\0', '').trim()
  const processClass = Number(readFileSync(`${SELINUX}/class/process/index`, 'latin1'))
  const permission = Number(readFileSync(`${SELINUX}/class/process/perms/execmem`, 'latin1'))
  const context = labels
    .trim()
    .split('\n')
    .reduce((domain, label) => transact('create', `${domain} ${label} ${processClass}`), systemd)
  const [allowed = '0'] = transact('access', `${context} ${context} ${processClass}`).split(' ')
  const isAllowed = ((Number.parseInt(allowed, 16) >>> (permission - 1)) & 1) === 1
  return { name: context.split(':')[2] ?? context, executesMemory: isAllowed }
}

/** Writes a query to a selinuxfs transaction file and reads the response. */
function transact(file: string, request: string): string {
  using transaction = openFile(`${SELINUX}/${file}`, 'r+')
  writeSync(transaction.fd, request)
  const answer = Buffer.alloc(ANSWER_BYTES_MAX)
  return answer.toString('latin1', 0, readSync(transaction.fd, answer)).replace('\0', '').trim()
}

export function evaluateSelinux(facts: SelinuxFacts | undefined): readonly CheckResult[] {
  if (facts === undefined) return []
  const { isEnforcing, programs, now, byPolicy } = facts
  if (now.executesMemory)
    return [ok(`under systemd the daemon runs in domain ${now.name}, which allows execmem as Node.js requires`)]
  const files = programs.join(' ')
  const remedy = byPolicy?.executesMemory === true ? `restorecon ${files}` : `chcon -t bin_t ${files}`
  const found = `under systemd the daemon runs in domain ${now.name}, which denies execmem`
  return [
    isEnforcing
      ? problem(`${found}: Node.js exits at startup`, remedy)
      : warning(`${found}: Node.js will fail to start once SELinux is enforcing`, remedy),
  ]
}
