/**
 * Freezes the eBPF datapath's clock for tests. The programs add `shared.slept` to the coarse monotonic clock. If that
 * clock always reads 0, the test alone sets their time.
 */
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { objectPath } from '../../datapath/kernel/loader/libbpf.ts'

const OBJECT = 'dpr.bpf.o'
const HELPERS = { bpf_ktime_get_ns: 5, bpf_ktime_get_coarse_ns: 160 }
/** The opcodes of `call IMMEDIATE` and `r0 = IMMEDIATE`. */
const CALL = 0x85
const MOVE = 0xb7
/** Field offsets in Elf64_Ehdr and Elf64_Shdr. */
const HEADER = { sections: 40, sectionCount: 60 }
const SECTION = { flags: 8, offset: 24, size: 32, bytes: 64 }
const SHF_EXECINSTR = 4

/**
 * Calls `load` with the path of a temporary copy of the object file, in which the coarse clock reads 0.
 * @param preciseNs what the precise clock reads, below 2^31. By default, that clock keeps running.
 */
export function withFrozenClock<Loaded>(load: (path: string) => Loaded, preciseNs?: number): Loaded {
  const object = readFileSync(objectPath(OBJECT))
  freeze(object, 'bpf_ktime_get_coarse_ns', 0)
  if (preciseNs !== undefined) freeze(object, 'bpf_ktime_get_ns', preciseNs)
  using directory = mkdtempDisposableSync(join(tmpdir(), 'dpr-frozen-clock-'))
  // libbpf names the `.bss` map after the file.
  const path = join(directory.path, OBJECT)
  writeFileSync(path, object)
  return load(path)
}

function freeze(object: Buffer, helper: keyof typeof HELPERS, ns: number): void {
  const call = instruction(CALL, HELPERS[helper])
  let replaced = 0
  for (const code of codeSections(object)) {
    for (let at = code.indexOf(call); at >= 0; at = code.indexOf(call, at + 1)) {
      if (at % call.length !== 0) continue
      code.set(instruction(MOVE, ns), at)
      replaced++
    }
  }
  if (replaced === 0) throw new Error(`${OBJECT} does not call ${helper}`)
}

function instruction(opcode: number, immediate: number): Buffer {
  const bytes = Buffer.alloc(8)
  bytes.writeUInt8(opcode)
  bytes.writeInt32LE(immediate, 4)
  return bytes
}

function* codeSections(object: Buffer): Generator<Buffer> {
  for (let i = 0; i < object.readUInt16LE(HEADER.sectionCount); i++) {
    const section = object.subarray(object.readUInt32LE(HEADER.sections) + i * SECTION.bytes)
    if ((section.readUInt32LE(SECTION.flags) & SHF_EXECINSTR) === 0) continue
    const offset = section.readUInt32LE(SECTION.offset)
    yield object.subarray(offset, offset + section.readUInt32LE(SECTION.size))
  }
}
