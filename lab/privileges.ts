/**
 * Finds out whether this process may build a lab. Being root is not enough in a container. This file imports no npm
 * package, so that it can run before they are installed.
 */
import { spawnSync } from 'node:child_process'
import { accessSync, closeSync, constants, openSync, readFileSync } from 'node:fs'
import { missingCapabilities } from '../system/linux/preflight.ts'
import { systemPath } from './command.ts'
import { LabError } from './errors.ts'

/** Arguments of unshare(1), and what a failure means. Each namespace ends with its command. */
const PROBES = [
  [['--net', 'true'], 'network namespaces are refused'],
  // Like `ip netns exec`, this changes the mount propagation, which fails under AppArmor and in a plain chroot.
  [['--mount', 'true'], 'mounts are refused'],
  [['--net', 'test', '-w', '/proc/sys/net/ipv4/ip_forward'], '/proc/sys is read-only'],
] as const

const NO_TUN = 'no access to /dev/net/tun'

/** Returns a short reason why this process cannot build a lab, or undefined if it can. Changes nothing. */
export function missingPrivileges(): string | undefined {
  if (process.getuid?.() !== 0) return 'not root'
  if (fails(() => accessSync('/proc/self/status'))) return '/proc is not mounted'
  const status = readFileSync('/proc/self/status', 'utf8')
  const missing = missingCapabilities(status, true, ['CAP_SYS_ADMIN', 'CAP_NET_ADMIN', 'CAP_NET_RAW'])
  if (missing.length > 0) return `no ${missing.join(', ')}`
  for (const [args, reason] of PROBES) {
    const probe = spawnSync('unshare', args, { stdio: 'ignore', env: { PATH: systemPath() } })
    // A lab does not need unshare(1), so its absence is no reason.
    if (probe.status === 1 || probe.signal === 'SIGSYS') return reason
  }
  if (fails(() => accessSync('/run', constants.W_OK))) return '/run is read-only'
  if (fails(() => closeSync(openSync('/dev/net/tun', 'r+')))) return NO_TUN
  return undefined
}

/** Explains why root cannot build a lab, before a command fails. @throws LabError */
export function requirePrivileges(): void {
  const reason = missingPrivileges()
  if (reason === undefined) return
  // These are the codes of the failures that would follow: without a TUN device, only the daemons fail.
  throw refusal(reason === NO_TUN ? 'E_LAB_NOT_READY' : 'E_LAB_COMMAND', reason)
}

/** Checks the one capability that it takes to enter or remove a lab's namespaces. @throws LabError */
export function requireNamespaceAccess(code: LabError['code']): void {
  const [missing] = missingCapabilities(readFileSync('/proc/self/status', 'utf8'), true, ['CAP_SYS_ADMIN'])
  if (missing !== undefined) throw refusal(code, `no ${missing}`)
}

function refusal(code: LabError['code'], reason: string): LabError {
  const remedy = 'run the command on the host, or in a privileged container'
  return new LabError(code, `a lab needs more privileges: ${reason}`, remedy)
}

function fails(attempt: () => void): boolean {
  try {
    attempt()
    return false
  } catch {
    return true
  }
}
