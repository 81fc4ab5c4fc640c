/** Checks the compiled eBPF objects. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'

it.each(['delivery.bpf.o', 'dpr.bpf.o', 'bypass.bpf.o'])(
  '%s has no anonymous constants, for which Linux 5.10 rejects its BTF',
  (name) => {
    const object = readFileSync(join(import.meta.dirname, '../../../datapath/kernel/programs', name))
    expect(object.includes('.rodata')).toBe(false)
  },
)
