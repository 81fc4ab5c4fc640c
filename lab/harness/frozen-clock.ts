/**
 * Freezes the eBPF datapath's clock for tests. The programs add `shared.slept` to the coarse monotonic clock. If that
 * clock always reads 0, the test alone sets their time.
 */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { objectPath } from '../../datapath/kernel/loader/libbpf.ts'

const OBJECT = 'dpr.bpf.o'
/** The instruction `call bpf_ktime_get_coarse_ns`. */
const READ_CLOCK = Buffer.from('85000000a0000000', 'hex')
/** The instruction `r0 = 0`. */
const READ_ZERO = Buffer.from('b700000000000000', 'hex')
/** Field offsets in Elf64_Ehdr and Elf64_Shdr. */
const HEADER = { sections: 40, sectionCount: 60 }
const SECTION = { flags: 8, offset: 24, size: 32, bytes: 64 }
const SHF_EXECINSTR = 4

/** Calls `load` with the path of a temporary copy of the object file, in which the clock reads 0. */
export function withFrozenClock<Loaded>(load: (path: string) => Loaded): Loaded {
  const object = readFileSync(objectPath(OBJECT))
  let replaced = 0
  for (const code of codeSections(object)) {
    for (let at = code.indexOf(READ_CLOCK); at >= 0; at = code.indexOf(READ_CLOCK, at + 1)) {
      if (at % READ_CLOCK.length !== 0) continue
      code.set(READ_ZERO, at)
      replaced++
    }
  }
  if (replaced === 0) throw new Error(`${OBJECT} does not call bpf_ktime_get_coarse_ns`)
  const directory = mkdtempSync(join(tmpdir(), 'dpr-frozen-clock-'))
  try {
    // libbpf names the `.bss` map after the file.
    const path = join(directory, OBJECT)
    writeFileSync(path, object)
    return load(path)
  } finally {
    rmSync(directory, { recursive: true })
  }
}

function* codeSections(object: Buffer): Generator<Buffer> {
  for (let i = 0; i < object.readUInt16LE(HEADER.sectionCount); i++) {
    const section = object.subarray(object.readUInt32LE(HEADER.sections) + i * SECTION.bytes)
    if ((section.readUInt32LE(SECTION.flags) & SHF_EXECINSTR) === 0) continue
    const offset = section.readUInt32LE(SECTION.offset)
    yield object.subarray(offset, offset + section.readUInt32LE(SECTION.size))
  }
}
