/**
 * `without-bpf-main.ts ERRNO COMMAND…`: runs a command under a seccomp(2) filter that makes bpf(2) fail with ERRNO, as
 * in a container.
 */
import koffi from 'koffi'
import { BPF_SYSCALL } from '../../system/linux/libc.ts'

const F_SETFD = 2
const PR_SET_SECCOMP = 22
const SECCOMP_MODE_FILTER = 2
const SECCOMP_RET_ERRNO = 0x00050000
const SECCOMP_RET_ALLOW = 0x7fff0000
/** Instructions of linux/filter.h: load a word, jump if equal, return. */
const [LOAD, JUMP_EQUAL, RETURN] = [0x20, 0x15, 0x06]

const [errno, file, ...args] = process.argv.slice(2)
const program = Buffer.alloc(4 * 8)
const instructions = [
  [LOAD, 0, 0, 0],
  [JUMP_EQUAL, 0, 1, BPF_SYSCALL],
  [RETURN, 0, 0, SECCOMP_RET_ERRNO | Number(errno)],
  [RETURN, 0, 0, SECCOMP_RET_ALLOW],
] as const
for (const [i, [code, ifTrue, ifFalse, value]] of instructions.entries()) {
  program.writeUInt16LE(code, i * 8)
  program.writeUInt8(ifTrue, i * 8 + 2)
  program.writeUInt8(ifFalse, i * 8 + 3)
  program.writeUInt32LE(value, i * 8 + 4)
}
const filter = Buffer.alloc(16)
filter.writeUInt16LE(instructions.length, 0)
filter.writeBigUInt64LE(koffi.address(program), 8)

const libc = koffi.load(null)
const prctl = libc.func('int prctl(int option, unsigned long mode, void *filter)') as (...words: unknown[]) => number
const execvp = libc.func('int execvp(const char *file, const char **words)') as (...words: unknown[]) => number
const fcntl = libc.func('int fcntl(int file, int command, int flags)') as (...words: unknown[]) => number
// The standard descriptors are to pass to the command, while Node means to keep them to itself.
for (const file of [0, 1, 2]) fcntl(file, F_SETFD, 0)
if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, filter) !== 0) throw new Error(`prctl: errno ${koffi.errno()}`)
execvp(file, [file, ...args, null])
throw new Error(`${file}: errno ${koffi.errno()}`)
