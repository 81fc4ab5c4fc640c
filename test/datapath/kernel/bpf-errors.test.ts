/** Tests how bpf(2) errors are translated into a cause and a remedy for the operator. */
import { constants } from 'node:os'
import { expect, it } from 'vitest'
import {
  bpfError,
  sinceAtomics,
  type BpfEnvironment,
  type BpfFailure,
} from '../../../datapath/kernel/loader/bpf-errors.ts'

const { EPERM, EACCES, EINVAL, ENOSYS, ENOMEM } = constants.errno
const HOST: BpfEnvironment = {
  release: '6.1.0-40-amd64',
  missing: [],
  isInUserNamespace: false,
  hasBpf: true,
  isFiltered: false,
  lockdown: 'none',
  lockedBytesMax: Infinity,
}
const since = sinceAtomics('x64')
const words = 'func#0 @0\nBPF_STX uses reserved fields'

it.each<[string, Partial<BpfFailure>, Partial<BpfEnvironment>, string, string]>([
  ['no BPF', { errno: ENOSYS }, { hasBpf: false }, 'this kernel has no BPF', 'CONFIG_BPF_SYSCALL'],
  [
    'a seccomp profile that returns ENOSYS',
    { errno: ENOSYS },
    { isFiltered: true },
    'a seccomp filter blocks bpf(2)',
    'seccomp',
  ],
  [
    'a seccomp profile that returns EPERM',
    { errno: EPERM },
    { isFiltered: true },
    'a seccomp filter blocks bpf(2)',
    'SystemCallFilter=',
  ],
  [
    'missing capabilities',
    { errno: EPERM },
    { missing: ['CAP_BPF', 'CAP_PERFMON'], isFiltered: true },
    'this process lacks CAP_BPF and CAP_PERFMON',
    'Run the daemon with CAP_BPF and CAP_PERFMON',
  ],
  [
    'a missing capability that makes the verifier stricter',
    { errno: EACCES, words: 'R1 pointer comparison prohibited' },
    { missing: ['CAP_PERFMON'] },
    'this process lacks CAP_PERFMON',
    '--cap-add',
  ],
  [
    'missing capabilities on a kernel without CAP_BPF',
    { errno: EPERM },
    { missing: ['CAP_BPF', 'CAP_PERFMON'], release: '5.4.0' },
    'this process lacks CAP_SYS_ADMIN',
    'CAP_SYS_ADMIN',
  ],
  [
    'root in a user namespace',
    { errno: EPERM },
    { isInUserNamespace: true },
    'only inside a user namespace',
    'as root',
  ],
  [
    'a low RLIMIT_MEMLOCK',
    { errno: EPERM },
    { lockedBytesMax: 65_536, release: '5.10.0-35-amd64' },
    '(RLIMIT_MEMLOCK) is only 64 KB',
    'LimitMEMLOCK=infinity',
  ],
  [
    'a low RLIMIT_MEMLOCK on a kernel that ignores it',
    { errno: EPERM },
    { lockedBytesMax: 65_536 },
    'operation not permitted',
    'SELinux',
  ],
  [
    'a locked-down kernel',
    { errno: EPERM },
    { lockdown: 'confidentiality' },
    'is in lockdown mode',
    'without lockdown=',
  ],
  ['kernel lockdown in integrity mode', { errno: EPERM }, { lockdown: 'integrity' }, 'operation not permitted', 'bpf'],
  [
    'an old kernel',
    { errno: EINVAL, words, since },
    { release: '5.10.0-35-amd64' },
    'Linux 5.10.0-35-amd64 is too old',
    'Boot Linux 5.12 or later',
  ],
  ['a verifier error', { errno: EINVAL, words, since }, {}, "rejected by the kernel's eBPF verifier", 'the daemon log'],
  ['no memory', { errno: ENOMEM, since }, {}, 'not enough memory', 'flowTableEntries'],
])('%s', (_name, refusal, host, reason, remedy) => {
  const error = bpfError({ what: 'cannot load it', errno: 0, ...refusal }, { ...HOST, ...host })
  const [first, ...rest] = error.message.split('\n')
  expect(first).toMatch(/^cannot load it: \S/u)
  expect(first).toContain(reason)
  expect(error.remedy).toContain(remedy)
  expect(rest.join('\n')).toBe(refusal.words ?? '')
  expect(error).toMatchObject({ code: 'E_NO_BPF', cause: { message: expect.stringContaining('cannot load it: ') } })
})

it('arm64 needs a newer kernel for atomic instructions', () => {
  expect([sinceAtomics('x64'), sinceAtomics('arm64')]).toEqual([
    [5, 12],
    [5, 18],
  ])
})
