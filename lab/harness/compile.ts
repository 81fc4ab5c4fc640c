/** Compiles the eBPF programs for tests and benchmarks on demand, in a temporary directory. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { arch, tmpdir } from 'node:os'
import { basename, join } from 'node:path'

/** Directory of the architecture in which Debian has some headers; elsewhere it is missing and not needed. */
const HEADERS = `/usr/include/${arch() === 'arm64' ? 'aarch64' : 'x86_64'}-linux-gnu`

export interface CompiledObject {
  path: string
  remove: () => void
}

/**
 * @param source a `.bpf.c`
 * @param constants macros that it expects
 * @throws Error with the compiler's words
 */
export function compileForKernel(source: string, constants: Readonly<Record<string, string>> = {}): CompiledObject {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-object-'))
  const path = join(directory, basename(source).replace(/c$/u, 'o'))
  const remove = (): void => rmSync(directory, { recursive: true, force: true })
  const flags = ['-target', 'bpf', '-mcpu=v3', '-O2', '-g', '-Wall', '-Werror', '-idirafter', HEADERS]
  const macros = Object.entries(constants).map(([macro, value]) => `-D${macro}=${value}`)
  try {
    execFileSync('clang', [...flags, ...macros, '-c', source, '-o', path], { stdio: 'pipe' })
    return { path, remove }
  } catch (error) {
    remove()
    throw error
  }
}
