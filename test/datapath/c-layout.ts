/** Uses a C compiler to check constants, sizes and offsets against a header in datapath/kernel. */
import { execFileSync } from 'node:child_process'
import { arch } from 'node:os'
import { join } from 'node:path'

type Fact = readonly unknown[]

/** @param facts pairs of a C expression and its value. @throws if one is wrong */
export function checkInC(header: string, facts: readonly Fact[]): void {
  const lines = facts.map(
    ([expression, value]) => `_Static_assert((${String(expression)}) == ${String(value)}, "${String(expression)}");`,
  )
  const system = `/usr/include/${arch() === 'arm64' ? 'aarch64' : 'x86_64'}-linux-gnu`
  const headers = ['-I', join(import.meta.dirname, '../../datapath/kernel/programs/include'), '-idirafter', system]
  const input = `#include "${header}"\n${lines.join('\n')}\n`
  execFileSync('clang', ['-target', 'bpf', '-fsyntax-only', ...headers, '-x', 'c', '-'], { input, stdio: 'pipe' })
}

export function structureFacts(name: string, { bytes, ...fields }: { bytes: number }): Fact[] {
  const type = `struct ${name.toLowerCase()}`
  return [
    [`sizeof(${type})`, bytes],
    ...Object.entries(fields).map(([field, at]) => [`__builtin_offsetof(${type}, ${snakeCase(field)})`, at]),
  ]
}

export const snakeCase = (name: string): string => name.replaceAll(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`)
