/**
 * Computes the stack use of the eBPF programs from their objects, as Linux 5.10 to 6.1 do: the largest sum of frames in a
 * call chain, each rounded up to 32 bytes. The kernel's limit is 512 bytes, but recent kernels count more leniently.
 */
import { execFileSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'

const DIRECTORY = join(import.meta.dirname, '../../../datapath/kernel/programs')
/** Leaves space for further stages. */
const STACK_BYTES_MAX = 400
const FRAME_STEP = 32

function deepestChain(object: string): { bytes: number; chain: string[] } {
  const listing = execFileSync('llvm-objdump', ['-dr', '--no-show-raw-insn', join(DIRECTORY, object)], {
    encoding: 'utf8',
    maxBuffer: Infinity,
  })
  // Labels inside a function start with LBB.
  const [, ...parts] = listing.split(/^[0-9a-f]{16} <(?!LBB)(\w+)>:$/mu)
  const functions = Array.from({ length: parts.length / 2 }, (_, i) => ({
    name: parts[2 * i]!,
    code: parts[2 * i + 1]!,
  }))
  const deepest = ({ name, code }: (typeof functions)[number]): { bytes: number; chain: string[] } => {
    const offsets = [...code.matchAll(/r10 - (\d+)|= r10\n.*\+= -(\d+)/gu)].map(([, a, b]) => Number(a ?? b))
    const frame = Math.ceil(Math.max(1, ...offsets) / FRAME_STEP) * FRAME_STEP
    // All functions are global or inlined, so each call has a relocation.
    const named = new Set([...code.matchAll(/R_BPF_64_32\s+(\S+)/gu)].map(([, callee]) => callee))
    const callees = functions.filter((one) => named.has(one.name))
    const [below] = callees.map(deepest).toSorted((a, b) => b.bytes - a.bytes)
    return { bytes: frame + (below?.bytes ?? 0), chain: [`${name} ${frame}`, ...(below?.chain ?? [])] }
  }
  return functions.map(deepest).toSorted((a, b) => b.bytes - a.bytes)[0]!
}

it.each(readdirSync(DIRECTORY).filter((name) => name.endsWith('.o')))('%s leaves stack to spare', (object) => {
  const { bytes, chain } = deepestChain(object)
  expect(bytes, chain.join(' → ')).toBeLessThanOrEqual(STACK_BYTES_MAX)
})

it('follows calls', () => expect(deepestChain('dpr.bpf.o').chain.length).toBeGreaterThan(2))
