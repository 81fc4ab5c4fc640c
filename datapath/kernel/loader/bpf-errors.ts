/**
 * Explains why the kernel rejected an eBPF program or map, and how to fix it. The log, `dpr status` and `dpr doctor`
 * all use these messages.
 *
 * bpf(2) has few error codes for many causes. EPERM may mean a missing capability, a resource limit, a seccomp profile
 * or kernel lockdown, and verifier errors do not say that the kernel is too old. The cause is therefore inferred from
 * /proc and /sys.
 */
import { constants, arch as ownArch, release as ownRelease } from 'node:os'
import { getSystemErrorMessage } from 'node:util'
import { HostError } from '../../../system/errors.ts'
import { missingCapabilities, type Capability } from '../../../system/linux/preflight.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'

/** Major and minor Linux version. */
export type LinuxVersion = readonly [number, number]

/** Facts about this process and its kernel that can explain a bpf(2) error. */
export interface BpfEnvironment {
  /** Kernel release, as printed by `uname -r`. */
  release: string
  /** Capabilities that eBPF needs and this process lacks. */
  missing: readonly Capability[]
  /** True if the process's capabilities apply only inside a user namespace, as in most rootless containers. */
  isInUserNamespace: boolean
  /** True if the kernel has bpf(2), whether or not this process may call it. */
  hasBpf: boolean
  /** True if a seccomp filter is active. */
  isFiltered: boolean
  /** Kernel lockdown mode: `none`, `integrity` or `confidentiality`. Undefined if it cannot be read. */
  lockdown: string | undefined
  /** RLIMIT_MEMLOCK, or Infinity if unlimited. */
  lockedBytesMax: number
}

export interface BpfFailure {
  /** Description of the failed operation. The message appends a colon and the cause. */
  what: string
  /** Positive errno value. */
  errno: number
  /** End of the verifier log. */
  words?: string | undefined
  /** Minimum Linux version that can load the programs. */
  since?: LinuxVersion | undefined
}

/** First Linux version with CAP_BPF and CAP_PERFMON. Older kernels require CAP_SYS_ADMIN. */
const OWN_RIGHTS: LinuxVersion = [5, 8]
/** First Linux version that charges eBPF memory to the cgroup instead of RLIMIT_MEMLOCK. */
const UNLOCKED: LinuxVersion = [5, 11]
const { EPERM, EACCES, ENOSYS, ENOMEM } = constants.errno

/**
 * First Linux version with eBPF atomic fetch instructions: 5.12, or 5.18 for the arm64 JIT. Distributions backport
 * them, so the version is used only to explain a failure, never to reject a kernel.
 */
export function sinceAtomics(arch: string = ownArch()): LinuxVersion {
  return arch === 'arm64' ? [5, 18] : [5, 12]
}

/** Builds an E_NO_BPF error with the cause on the first line, the verifier log after it, and a remedy. */
export function bpfError(failure: BpfFailure, host: BpfEnvironment = circumstances()): HostError {
  const { what, errno, words = '' } = failure
  const errnoText = getSystemErrorMessage(-errno)
  const { reason, remedy } = explained(failure, host)
  const message = `${what}: ${reason ?? errnoText}${words === '' ? '' : `\n${words}`}`
  return new HostError('E_NO_BPF', message, remedy, new Error(`${what}: ${errnoText}`))
}

function explained(
  { errno, words = '', since }: BpfFailure,
  host: BpfEnvironment,
): { reason?: string; remedy: string } {
  if (errno === ENOSYS) {
    return host.hasBpf
      ? filtered
      : {
          reason: 'this kernel has no BPF support',
          remedy: 'Boot a kernel built with CONFIG_BPF_SYSCALL, such as a standard distribution kernel.',
        }
  }
  if (errno === EPERM || errno === EACCES) {
    const forbidden = forbiddenBy(host)
    if (forbidden !== undefined) return forbidden
  }
  if (errno === EPERM) {
    return { remedy: 'A security policy may be blocking bpf(2). Check the SELinux or AppArmor log for bpf denials.' }
  }
  if (errno === ENOMEM) {
    return { remedy: 'Give the daemon more memory, or lower datapath.flowTableEntries.' }
  }
  if (since !== undefined && isOlder(host.release, since)) {
    return {
      reason: `Linux ${host.release} is too old`,
      remedy: `Boot Linux ${since.join('.')} or later.`,
    }
  }
  if (words !== '') {
    return {
      reason: "rejected by the kernel's eBPF verifier",
      remedy: 'Report a bug and include the verifier output from the daemon log or from dpr doctor.',
    }
  }
  return {
    remedy: 'Check that the kernel is built with CONFIG_BPF_SYSCALL, CONFIG_BPF_JIT and CONFIG_NET_CLS_BPF.',
  }
}

const filtered = {
  reason: 'a seccomp filter blocks bpf(2) for this process',
  remedy: "Allow bpf(2) in the container's seccomp profile, or in SystemCallFilter= in the systemd unit.",
}

/**
 * Finds the reason why this process may not use eBPF. If one cause can hide another, the hiding cause is checked first.
 */
function forbiddenBy(host: BpfEnvironment): { reason: string; remedy: string } | undefined {
  const { missing, isInUserNamespace, isFiltered, lockdown, lockedBytesMax, release } = host
  if (missing.length > 0) {
    const names = isOlder(release, OWN_RIGHTS) ? 'CAP_SYS_ADMIN' : missing.join(', ').replace(/, (?=\w+$)/u, ' and ')
    return {
      reason: `this process lacks ${names}`,
      remedy:
        `Run the daemon with ${names}: run it as root, set CapabilityBoundingSet= in the systemd unit, ` +
        'or start the container with --cap-add.',
    }
  }
  if (isInUserNamespace) {
    return {
      reason: 'this process has its capabilities only inside a user namespace',
      remedy: 'Run the container as root on the host, without a user namespace.',
    }
  }
  if (lockedBytesMax < Infinity && isOlder(release, UNLOCKED)) {
    return {
      reason: `the locked memory limit (RLIMIT_MEMLOCK) is only ${Math.floor(lockedBytesMax / 1024)} KB`,
      remedy: 'Set LimitMEMLOCK=infinity in the systemd unit, or run `ulimit -l unlimited` before starting the daemon.',
    }
  }
  if (isFiltered) return filtered
  if (lockdown === 'confidentiality') {
    return {
      reason: 'the kernel is in lockdown mode',
      remedy: 'Boot the kernel without lockdown=confidentiality.',
    }
  }
  return undefined
}

function isOlder(release: string, [major, minor]: LinuxVersion): boolean {
  const [ownMajor = 0, ownMinor = 0] = release.split('.').map((part) => Number.parseInt(part, 10))
  return ownMajor < major || (ownMajor === major && ownMinor < minor)
}

function circumstances(): BpfEnvironment {
  const status = readTextOr('/proc/self/status')
  // CAP_SYS_ADMIN implies CAP_BPF and CAP_PERFMON.
  const missing = missingCapabilities(status, true, ['CAP_BPF', 'CAP_PERFMON', 'CAP_SYS_ADMIN', 'CAP_NET_ADMIN'])
  const isAdministrator = !missing.includes('CAP_SYS_ADMIN')
  const needed = missing.filter((name) => name === 'CAP_NET_ADMIN' || (name !== 'CAP_SYS_ADMIN' && !isAdministrator))
  const locked = /^Max locked memory\s+(\d+)/mu.exec(readTextOr('/proc/self/limits'))
  return {
    release: ownRelease(),
    missing: needed,
    isInUserNamespace: !/^\s*0\s+0\s+4294967295\s*$/u.test(readTextOr('/proc/self/uid_map', '0 0 4294967295')),
    // This sysctl exists if and only if the kernel has CONFIG_BPF_SYSCALL.
    hasBpf: readTextOr('/proc/sys/kernel/unprivileged_bpf_disabled') !== '',
    isFiltered: /^Seccomp:\s*2$/mu.test(status),
    lockdown: /\[(\w+)\]/u.exec(readTextOr('/sys/kernel/security/lockdown'))?.[1],
    lockedBytesMax: locked === null ? Infinity : Number(locked[1]),
  }
}
