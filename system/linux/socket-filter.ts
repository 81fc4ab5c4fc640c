/** Classic BPF socket filters (<linux/filter.h>). */
import * as libc from './libc.ts'

/** One instruction (struct sock_filter): opcode, jump if true, jump if false, operand. */
export type Instruction = readonly [code: number, ifSo: number, ifNot: number, operand: number]

const INSTRUCTION_BYTES = 8
const INSTRUCTIONS_MAX = 256
/** struct sock_fprog: length and address of the program. */
const SOCK_FPROG_BYTES = 16

const { address, view } = new libc.NativeMemory(SOCK_FPROG_BYTES + INSTRUCTIONS_MAX * INSTRUCTION_BYTES)

const LOAD_WORD = 0x20
const JUMP_EQUAL = 0x15
const RETURN = 0x06
/**
 * Maximum number of values in a filter. Jumps span at most 255 instructions, and each value is compared at two offsets.
 */
const WORDS_MAX = 100

/**
 * Builds a filter that accepts frames with one of these 32-bit values (network byte order) at either of two offsets.
 * With too many values, the filter accepts all frames.
 * @param at frame offsets; shorter frames are dropped
 */
export function wordFilter(words: readonly number[], at: readonly [number, number]): Instruction[] {
  const pass: Instruction = [RETURN, 0, 0, 0xffff]
  if (words.length > WORDS_MAX) return [pass]
  const program: Instruction[] = []
  const passAt = 2 * (1 + words.length) + 1
  for (const place of at) {
    program.push([LOAD_WORD, 0, 0, place])
    for (const word of words) program.push([JUMP_EQUAL, passAt - program.length - 1, 0, word >>> 0])
  }
  return [...program, [RETURN, 0, 0, 0], pass]
}

/** Attaches a filter to a socket. @returns whether the kernel accepted it */
export function attachFilter(fd: number, program: readonly Instruction[]): boolean {
  for (const [i, [code, ifSo, ifNot, operand]] of program.entries()) {
    const at = SOCK_FPROG_BYTES + INSTRUCTION_BYTES * i
    view.setUint16(at, code, true)
    view.setUint8(at + 2, ifSo)
    view.setUint8(at + 3, ifNot)
    view.setUint32(at + 4, operand, true)
  }
  view.setBigUint64(0, BigInt(program.length), true)
  view.setBigUint64(8, BigInt(address + SOCK_FPROG_BYTES), true)
  return libc.setsockopt(fd, libc.SOL_SOCKET, libc.SO_ATTACH_FILTER, address, SOCK_FPROG_BYTES) === 0
}
