/** Checks that this process has the privileges, and this kernel has the features, that the daemon needs. */
import { constants } from 'node:fs'
import { access, readFile } from 'node:fs/promises'
import { release } from 'node:os'
import { HostError } from '../../../system/errors.ts'
import { dryRun, type DryRun } from '../../../datapath/host/dry-run.ts'
import { Programs } from '../../../datapath/kernel/programs.ts'
import {
  checkCapabilities,
  missingCapabilities,
  readOwnStatus,
  type Capability,
} from '../../../system/linux/preflight.ts'
import { tunRequirement } from '../../base/config/tun-requirement.ts'
import { clause, errnoOf } from '../../base/errors.ts'
import { workersOf } from '../../host/links/host-table.ts'
import { resultsOfError, ok, warning, type CheckResult, type ExaminedHost, problem } from './check.ts'
import type { Config } from '../../base/config/keys.ts'

// ── privileges ───────────────────────────────────────────────────────────────────────────────────────────────────────

export interface Rights {
  /** Optional capabilities that this process lacks. Only some configurations need them. */
  missing: readonly Capability[]
  sysctlsWritable: boolean
  /** Requested datapath. `auto` selects the eBPF datapath if it works on this host. */
  engine: Config['datapath']['engine']
}

const OPTIONAL: readonly Capability[] = ['CAP_BPF', 'CAP_PERFMON', 'CAP_SYS_ADMIN', 'CAP_SYS_NICE']

/**
 * Checks the capabilities of this process, and reports which features are lost without the optional ones. A systemd
 * unit may give the daemon fewer capabilities than this process has.
 */
export async function checkPrivileges(datapath: Rights['engine']): Promise<readonly CheckResult[]> {
  const lack = await checkCapabilities()
  if (lack !== undefined) return resultsOfError(lack)
  const missing = missingCapabilities(await readOwnStatus(), process.geteuid?.() === 0, OPTIONAL)
  const sysctlsWritable = await access('/proc/sys/net/ipv4/conf/all/arp_ignore', constants.W_OK).then(
    () => true,
    () => false,
  )
  return evaluatePrivileges({ missing, sysctlsWritable, engine: datapath })
}

export function evaluatePrivileges({ missing, sysctlsWritable, engine: datapath }: Rights): readonly CheckResult[] {
  const found: CheckResult[] = []
  if (!sysctlsWritable) {
    const remedy = 'run the daemon as root; in a container, mount /proc/sys read-write'
    found.push(
      problem(
        '/proc/sys/net is not writable, so the daemon cannot stop the kernel from answering ARP for VIPs',
        remedy,
      ),
    )
  }
  // CAP_SYS_ADMIN implies CAP_BPF and CAP_PERFMON, which do not exist before Linux 5.8.
  const lacks = (name: Capability) => missing.includes(name) && missing.includes('CAP_SYS_ADMIN')
  const lacking = (['CAP_BPF', 'CAP_PERFMON'] as const).filter(lacks)
  if (datapath === 'bpf') {
    for (const name of lacking) {
      found.push(problem(`${name} is missing, and the eBPF datapath needs it`, `run the daemon with ${name}`))
    }
  } else if (lacks('CAP_BPF')) {
    const without =
      'all packets are handled in user space, and tunneled connections stall while the daemon is not running'
    found.push(warning(`CAP_BPF is missing: ${without}`, 'run the daemon with CAP_BPF'))
  }
  // Looking up loaded eBPF programs and maps requires CAP_SYS_ADMIN.
  if (datapath !== 'tun' && lacking.length === 0 && missing.includes('CAP_SYS_ADMIN')) {
    const without = 'redirected connections stall while the daemon restarts, and keep alias addresses in node-IP mode'
    found.push(warning(`CAP_SYS_ADMIN is missing: ${without}`, 'run the daemon with CAP_SYS_ADMIN'))
  }
  if (missing.includes('CAP_SYS_NICE')) {
    const without = 'busy local servers can starve failure detection of CPU time'
    found.push(warning(`CAP_SYS_NICE is missing: ${without}`, 'run the daemon with CAP_SYS_NICE'))
  }
  return found
}

// ── kernel features ──────────────────────────────────────────────────────────────────────────────────────────────────

/**
 * Tests the required kernel features in a temporary network namespace.
 * @param cause the error from loading the eBPF programs, if they failed to load
 */
export async function checkKernel(
  { commands, config, engine: datapath }: ExaminedHost,
  cause: HostError | undefined,
): Promise<readonly CheckResult[]> {
  try {
    const workers = config === undefined || datapath === 'bpf' ? 1 : workersOf(config)
    return evaluateKernel(await dryRun(commands, workers), cause)
  } catch (error) {
    if (errnoOf(error) !== 'E_NOT_ROOT') throw error
    // This test needs more privileges than the daemon does. If the test lacks them, report only a warning, because the
    // daemon may still work.
    return resultsOfError(error, 'warning')
  }
}

export function evaluateKernel({ failure, refusal }: DryRun, cause?: HostError): readonly CheckResult[] {
  if (failure !== undefined) return resultsOfError(failure)
  if (refusal === undefined) return [ok('TUN device, clsact, tc filters, nftables and eBPF classifiers work')]
  const without =
    'all packets are handled in user space, and tunneled connections stall while the daemon is not running'
  const remedy = cause === undefined ? 'use Linux 5.6 or later with CONFIG_NET_CLS_BPF' : clause(cause.remedy)
  return [warning(`the kernel rejects eBPF classifiers (${refusal}): ${without}`, remedy)]
}

// ── eBPF datapath ────────────────────────────────────────────────────────────────────────────────────────────────────

/** The settings that select the datapath. Undefined if there is no configuration, in which case the defaults apply. */
type Wanted = Pick<Config, 'addressing' | 'datapath'> | undefined

export interface BpfFacts {
  config: Wanted
  /** The error from loading the eBPF programs, if they failed to load. */
  refusal: HostError | undefined
  /** Kernel release, as printed by `uname -r`. */
  release: string
  /** net.core.bpf_jit_enable; undefined if the sysctl is hidden, as in containers. */
  jit: number | undefined
  /** Whether the kernel provides BTF. DPR's eBPF programs include the type information that they need. */
  hasBtf: boolean
}

/**
 * Loads and unloads the eBPF programs, and returns the load error if there is one. Loading is the only way to learn
 * whether the kernel's verifier accepts them.
 */
export function bpfLoadError(): HostError | undefined {
  try {
    new Programs({ flowTableEntries: 1, log: { warn: () => undefined } }).try()
    return undefined
  } catch (error) {
    if (error instanceof HostError) return error
    throw error
  }
}

/** Returns the datapath that the configuration requests. `auto` means eBPF if it works on this host. */
export function wantedDatapath(config: Wanted): Config['datapath']['engine'] {
  const datapath = config?.datapath.engine ?? 'auto'
  return datapath === 'auto' && tunRequirementOf(config) !== undefined ? 'tun' : datapath
}

/** Returns the datapath that the daemon would use on this host. */
export function datapathHere(config: Wanted, refusal: HostError | undefined): 'tun' | 'bpf' {
  const wanted = wantedDatapath(config)
  if (wanted !== 'auto') return wanted
  return refusal === undefined ? 'bpf' : 'tun'
}

const tunRequirementOf = (config: Wanted): string | undefined =>
  config === undefined ? undefined : tunRequirement(config)

/** Checks the eBPF datapath. If the TUN datapath is configured, the result is informational. */
export async function checkBpfDatapath(
  config: Wanted,
  refusal: HostError | undefined,
): Promise<readonly CheckResult[]> {
  const jit = await readFile('/proc/sys/net/core/bpf_jit_enable', 'utf8').catch(() => undefined)
  const hasBtf = await access('/sys/kernel/btf/vmlinux').then(
    () => true,
    () => false,
  )
  return evaluateBpfDatapath({
    config,
    refusal,
    release: release(),
    jit: jit === undefined ? undefined : Number(jit),
    hasBtf,
  })
}

export function evaluateBpfDatapath({ config, refusal, release, jit, hasBtf }: BpfFacts): readonly CheckResult[] {
  const kernel = [`Linux ${release}`, jit === 0 && 'eBPF JIT is off', !hasBtf && 'no kernel BTF']
  const host = kernel.filter(Boolean).join('; ')
  const datapath = config?.datapath.engine ?? 'auto'
  const requirement = datapath === 'auto' ? tunRequirementOf(config) : undefined
  if (requirement !== undefined) return [ok(`${requirement}; nothing needs to be done`)]
  if (refusal !== undefined) {
    const [why] = resultsOfError(refusal)
    const found = `${why!.found} (${host})`
    if (datapath === 'tun') return [ok(`the eBPF datapath would not work on this host: ${found}`)]
    const details = verifierErrorLines(why!.details ?? [])
    if (datapath === 'bpf') return [{ ...why!, found, details }]
    return [{ ...why!, status: 'warning', found: `falling back to the slower TUN datapath: ${found}`, details }]
  }
  if (datapath === 'tun')
    return [ok(`the eBPF datapath would work on this host (${host}); enable it with datapath.engine: auto`)]
  if (jit === 0) {
    return [
      warning('the eBPF programs load, but run slowly because the JIT is off', 'sysctl -w net.core.bpf_jit_enable=1'),
    ]
  }
  return [ok(`the eBPF programs load (${host})`)]
}

/** Extracts the failing source line and the error from a verifier log, and drops the register trace. */
export function verifierErrorLines(log: readonly string[]): string[] {
  const source = log.findLast((line) => /^; \S.* @ /u.test(line))
  const complaint = log.filter((line) => !/^(?:\d+: |; |from \d|processed )/u.test(line))
  return [...(source === undefined ? [] : [source.slice(2)]), ...complaint]
}
