/** Doctor findings about privileges, kernel features and the choice of the datapath. */
import { describe, expect, it } from 'vitest'
import { HostError } from '../../../../system/errors.ts'
import {
  datapathHere,
  evaluateBpfDatapath,
  type BpfFacts,
  evaluateKernel,
  evaluatePrivileges,
  type Rights,
} from '../../../../node/interfaces/doctor/kernel.ts'
import { config, like, said } from './findings.ts'

describe('rights', () => {
  it.each<[string, Partial<Rights>, string[]]>([
    ['all', {}, []],
    ['a file system that is mounted read-only', { sysctlsWritable: false }, ['problem: /proc/sys/net is not writable']],
    [
      'no eBPF capabilities: reduced features',
      { missing: ['CAP_BPF', 'CAP_SYS_ADMIN'] },
      ['warning: CAP_BPF is missing: all packets'],
    ],
    [
      'no eBPF capabilities with the eBPF datapath required',
      { missing: ['CAP_BPF', 'CAP_PERFMON', 'CAP_SYS_ADMIN'], engine: 'bpf' },
      ['problem: CAP_BPF is missing', 'problem: CAP_PERFMON is missing'],
    ],
    [
      "no capability to find the previous daemon's programs",
      { missing: ['CAP_SYS_ADMIN'] },
      ['warning: CAP_SYS_ADMIN is missing: redirected connections stall'],
    ],
    [
      'missing capabilities that only the eBPF datapath needs',
      { missing: ['CAP_SYS_ADMIN', 'CAP_PERFMON'], engine: 'tun' },
      [],
    ],
    ['a kernel that has only CAP_SYS_ADMIN', { missing: ['CAP_BPF', 'CAP_PERFMON'], engine: 'bpf' }, []],
    ['no precedence', { missing: ['CAP_SYS_NICE'] }, ['warning: CAP_SYS_NICE is missing']],
  ])('%s', (_name, facts, found) => {
    expect(said(evaluatePrivileges({ missing: [], sysctlsWritable: true, engine: 'auto', ...facts }))).toEqual(
      like(...found),
    )
  })
})

describe('kernel', () => {
  const failure = new HostError('E_HOST_COMMAND', 'tc qdisc add dev lo clsact: Unknown qdisc', 'Load it.')
  it.each<[string, Parameters<typeof evaluateKernel>[0], string]>([
    ['supports everything', {}, 'ok: TUN device, clsact'],
    ['lacks a module', { failure }, 'problem: tc qdisc add dev lo clsact: Unknown qdisc'],
    [
      'rejects eBPF programs',
      { refusal: 'not permitted' },
      'warning: the kernel rejects eBPF classifiers (not permitted)',
    ],
  ])('%s', (_name, facts, found) => {
    expect(said(evaluateKernel(facts))).toEqual(like(found))
  })
})

describe('the eBPF datapath', () => {
  const words = [
    '; struct packet packet; @ dpr.bpf.c:590',
    '; if (a == b) { @ dpr.bpf.c:606',
    '2208: (79) r1 = *(u64 *)(r10 -184)    ; R1=fp-64 R10=fp0 fp-184=fp-64',
    ';  @ dpr.bpf.c:0',
    'R1 pointer comparison prohibited',
    'processed 915 insns (limit 1000000) max_states_per_insn 3',
  ]
  const refusal = new HostError('E_NO_BPF', `cannot load: Invalid argument\n${words.join('\n')}`, 'Do.')
  it.each<[string, string, Partial<BpfFacts>, string]>([
    ['selected by default, and the programs load', '', {}, 'ok: the eBPF programs load (Linux 6.1.0-13)'],
    ['configured, and loads', 'engine: bpf', {}, 'ok: the eBPF programs load (Linux 6.1.0-13)'],
    [
      'not selected, but the programs would load',
      'engine: tun',
      {},
      'ok: the eBPF datapath would work on this host (Linux 6.1.0-13)',
    ],
    ['refused', 'engine: bpf', { refusal }, 'problem: cannot load: Invalid argument (Linux 6.1.0-13)'],
    ['refused by default', '', { refusal }, 'warning: falling back to the slower TUN datapath: cannot load'],
    [
      'rejected, but not selected',
      'engine: tun',
      { refusal },
      'ok: the eBPF datapath would not work on this host: cannot load: Invalid',
    ],
    ['interpreted', '', { jit: 0 }, 'warning: the eBPF programs load, but run slowly'],
    [
      'ruled out by the configuration',
      'workers: 2',
      { refusal },
      'ok: datapath.workers is 2, which requires the TUN datapath; nothing',
    ],
    [
      'rejected by an unusual kernel',
      'engine: bpf',
      { refusal, release: '5.4.0', jit: 0, hasBtf: false },
      'problem: cannot load: Invalid argument (Linux 5.4.0; eBPF JIT is off; no kernel BTF)',
    ],
  ])('%s', (_name, datapath, facts, found) => {
    const kernel = { refusal: undefined, release: '6.1.0-13', jit: 1, hasBtf: true }
    const [judgement] = evaluateBpfDatapath({ ...kernel, config: config(`datapath: { ${datapath} }`), ...facts })
    expect(`${judgement!.status}: ${judgement!.found}`).toContain(found)
    // The verifier's words are for whoever wants the engine.
    const isRefused = facts.refusal !== undefined && /^(?:problem|warning)/u.test(found)
    expect(judgement!.details).toEqual(
      isRefused ? ['if (a == b) { @ dpr.bpf.c:606', 'R1 pointer comparison prohibited'] : undefined,
    )
  })
})

describe('datapath selection', () => {
  const refusal = new HostError('E_NO_LIBBPF', 'missing', 'Install it.')
  it.each<[string, string, HostError | undefined, 'tun' | 'bpf']>([
    ['eBPF by default if it works', '', undefined, 'bpf'],
    ['TUN by default if eBPF fails', '', refusal, 'tun'],
    ['as configured, even if it cannot start', 'datapath: { engine: bpf }', refusal, 'bpf'],
    ['as configured, even if eBPF would work', 'datapath: { engine: tun }', undefined, 'tun'],
    ['TUN for several workers', 'datapath: { workers: 2 }', undefined, 'tun'],
    ['eBPF for workers: auto', 'datapath: { workers: auto }', undefined, 'bpf'],
    ['TUN if the bypass is off', 'datapath: { bypass: false }', undefined, 'tun'],
  ])('%s', (_name, more, refusal, datapath) => {
    expect(datapathHere(config(more), refusal)).toBe(datapath)
  })

  it('TUN with addressing nat', () => {
    expect(datapathHere({ ...config(), addressing: 'nat' }, undefined)).toBe('tun')
  })
})
