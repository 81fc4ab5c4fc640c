/** Whether this process may do, and this kernel does, what the daemon asks of it. */
import { constants } from 'node:fs'
import { access, readFile } from 'node:fs/promises'
import { release } from 'node:os'
import { DatapathError } from '../../datapath/errors.ts'
import { dryRun, type DryRun } from '../../datapath/host/dry-run.ts'
import { clause, errnoOf } from '../errors.ts'
import { workersOf } from '../control/host-facts.ts'
import { judgementOf, ok, warning, type Judgement, type ExaminedHost, problem } from './check.ts'
import { lackOfRights, missingCapabilities, readOwnStatus, type Capability } from '../../datapath/linux/preflight.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import { wishForTun } from '../daemon/engine-choice.ts'
import type { Config } from '../config/keys.ts'

// ── rights ────────────────────────────────────────────────────────────────────────────────────────────────────────────

export interface Rights {
  /** Missing rights, of those that a daemon does not need with every configuration. */
  missing: readonly Capability[]
  sysctlsWritable: boolean
  /** Engine that is wanted; `auto`: the bpf engine, if it works here. */
  engine: Config['datapath']['engine']
}

const OPTIONAL: readonly Capability[] = ['CAP_BPF', 'CAP_PERFMON', 'CAP_SYS_ADMIN', 'CAP_SYS_NICE']

/**
 * Judges what this process may do. A daemon can do without some of it, and then does less: that is said too. Rights are
 * those of whoever asks; a unit of systemd may give its daemon fewer.
 */
export async function lookAtRights(engine: Rights['engine']): Promise<readonly Judgement[]> {
  const lack = await lackOfRights()
  if (lack !== undefined) return judgementOf(lack)
  const missing = missingCapabilities(await readOwnStatus(), process.geteuid?.() === 0, OPTIONAL)
  const sysctlsWritable = await access('/proc/sys/net/ipv4/conf/all/arp_ignore', constants.W_OK).then(
    () => true,
    () => false,
  )
  return judgeRights({ missing, sysctlsWritable, engine })
}

export function judgeRights({ missing, sysctlsWritable, engine }: Rights): readonly Judgement[] {
  const found: Judgement[] = []
  if (!sysctlsWritable) {
    const remedy = 'run it as root; in a container, mount /proc/sys writable'
    found.push(problem('/proc/sys/net cannot be written, where the daemon keeps published addresses quiet', remedy))
  }
  // CAP_SYS_ADMIN is older and holds both CAP_BPF and CAP_PERFMON; before Linux 5.8 there is nothing else.
  const lacks = (name: Capability) => missing.includes(name) && missing.includes('CAP_SYS_ADMIN')
  const lacking = (['CAP_BPF', 'CAP_PERFMON'] as const).filter(lacks)
  if (engine === 'bpf') {
    for (const name of lacking) {
      found.push(problem(`${name} is missing, which the bpf engine needs`, `run it with ${name}`))
    }
  } else if (lacks('CAP_BPF')) {
    const without = 'all packets pass the engine, and tunnelled connections pause while no daemon runs'
    found.push(warning(`CAP_BPF is missing: ${without}`, 'run it with CAP_BPF'))
  }
  // Programs and maps that are at work are shown by the kernel to holders of CAP_SYS_ADMIN alone.
  if (engine !== 'tun' && lacking.length === 0 && missing.includes('CAP_SYS_ADMIN')) {
    const without = 'redirected connections pause while the daemon restarts, and keep alias addresses in node-IP mode'
    found.push(warning(`CAP_SYS_ADMIN is missing: ${without}`, 'run it with CAP_SYS_ADMIN'))
  }
  if (missing.includes('CAP_SYS_NICE')) {
    const without = 'servers at full load can starve failure detection'
    found.push(warning(`CAP_SYS_NICE is missing: ${without}`, 'run it with CAP_SYS_NICE'))
  }
  return found
}

// ── what the kernel does ──────────────────────────────────────────────────────────────────────────────────────────────

/**
 * Tries what the daemon asks of the kernel, in a network namespace that is gone afterwards.
 * @param cause why the programs of the bpf engine do not load
 */
export async function lookAtKernel(
  { commands, config, engine }: ExaminedHost,
  cause: DatapathError | undefined,
): Promise<readonly Judgement[]> {
  try {
    const workers = config === undefined || engine === 'bpf' ? 1 : workersOf(config)
    return judgeKernel(await dryRun(commands, workers), cause)
  } catch (error) {
    if (errnoOf(error) !== 'E_NOT_ROOT') throw error
    // A daemon needs fewer rights than this check does.
    return judgementOf(error, 'warning')
  }
}

export function judgeKernel({ failure, refusal }: DryRun, cause?: DatapathError): readonly Judgement[] {
  if (failure !== undefined) return judgementOf(failure)
  if (refusal === undefined) return [ok('device, clsact, filters, nftables and BPF classifiers work')]
  const without = 'all packets pass the engine, and tunnelled connections pause while no daemon runs'
  const remedy = cause === undefined ? 'CONFIG_NET_CLS_BPF, with Linux 5.6 or later, avoids that' : clause(cause.remedy)
  return [warning(`the kernel takes no BPF classifier (${refusal}): ${without}`, remedy)]
}

// ── the bpf engine ────────────────────────────────────────────────────────────────────────────────────────────────────

/** Configuration that decides about the engine; undefined without one, when the defaults count. */
type Wanted = Pick<Config, 'addressing' | 'datapath'> | undefined

export interface BpfFacts {
  config: Wanted
  /** Reason why the programs do not load. */
  refusal: DatapathError | undefined
  /** Release of the kernel, as `uname -r` says it. */
  release: string
  /** net.core.bpf_jit_enable; undefined where it is not shown, as in containers. */
  jit: number | undefined
  /** Whether the kernel describes its own types. The programs bring what they need of that. */
  hasBtf: boolean
}

/**
 * Reason why the programs of the bpf engine do not load here. They are loaded and let go again: nothing else tells what
 * a kernel's verifier accepts.
 */
export function refusalOfPrograms(): DatapathError | undefined {
  try {
    new Programs({ flowTableEntries: 1, log: { warn: () => undefined } }).try()
    return undefined
  } catch (error) {
    if (error instanceof DatapathError) return error
    throw error
  }
}

/** Engine that the configuration asks for; `auto`: the bpf engine if it works here. */
export function wantedEngine(config: Wanted): Config['datapath']['engine'] {
  const engine = config?.datapath.engine ?? 'auto'
  return engine === 'auto' && wishOf(config) !== undefined ? 'tun' : engine
}

/** Engine that a daemon would have here. */
export function engineHere(config: Wanted, refusal: DatapathError | undefined): 'tun' | 'bpf' {
  const wanted = wantedEngine(config)
  if (wanted !== 'auto') return wanted
  return refusal === undefined ? 'bpf' : 'tun'
}

const wishOf = (config: Wanted): string | undefined => (config === undefined ? undefined : wishForTun(config))

/** Judges the bpf engine. With the tun engine configured this is for information. */
export async function lookAtBpfEngine(
  config: Wanted,
  refusal: DatapathError | undefined,
): Promise<readonly Judgement[]> {
  const jit = await readFile('/proc/sys/net/core/bpf_jit_enable', 'utf8').catch(() => undefined)
  const hasBtf = await access('/sys/kernel/btf/vmlinux').then(
    () => true,
    () => false,
  )
  return judgeBpfEngine({
    config,
    refusal,
    release: release(),
    jit: jit === undefined ? undefined : Number(jit),
    hasBtf,
  })
}

export function judgeBpfEngine({ config, refusal, release, jit, hasBtf }: BpfFacts): readonly Judgement[] {
  const kernel = [`Linux ${release}`, jit === 0 && 'BPF is interpreted', !hasBtf && 'no BTF of its own']
  const host = kernel.filter(Boolean).join('; ')
  const engine = config?.datapath.engine ?? 'auto'
  const wish = engine === 'auto' ? wishOf(config) : undefined
  if (wish !== undefined) return [ok(`${wish}; nothing needs to be done`)]
  if (refusal !== undefined) {
    const [why] = judgementOf(refusal)
    const found = `${why!.found} (${host})`
    if (engine === 'tun') return [ok(`would not work here: ${found}`)]
    const details = complaintOf(why!.details ?? [])
    if (engine === 'bpf') return [{ ...why!, found, details }]
    return [{ ...why!, status: 'warning', found: `the tun engine runs in its place, slower: ${found}`, details }]
  }
  if (engine === 'tun') return [ok(`would work here (${host}): datapath.engine: auto`)]
  if (jit === 0) {
    return [warning('its programs load, and are interpreted, which is slow', 'sysctl -w net.core.bpf_jit_enable=1')]
  }
  return [ok(`its programs load (${host})`)]
}

/** Complaint in the verifier's words: the line of the source at which it stopped, and why; the rest is a trace of registers. */
export function complaintOf(log: readonly string[]): string[] {
  const source = log.findLast((line) => /^; \S.* @ /u.test(line))
  const complaint = log.filter((line) => !/^(?:\d+: |; |from \d|processed )/u.test(line))
  return [...(source === undefined ? [] : [source.slice(2)]), ...complaint]
}
