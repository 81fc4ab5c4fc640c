/** Tests how eBPF object files are built and loaded, and the error messages when libbpf or the kernel rejects one. */
import { execFileSync, spawnSync } from 'node:child_process'
import { appendFileSync, cpSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { runBpfProgram } from '../../../lab/harness/bpf-calls.ts'
import { temporaryDirectory } from '../../temporary.ts'

const directory = temporaryDirectory('libbpf')

/** Compiles a classifier with this body. @returns the path of the object file */
function compiled(name: string, body: string): string {
  const path = join(directory, `${name}.o`)
  const source = `#define SEC(name) __attribute__((section(name), used))
    struct packet { unsigned int length, type, mark, queue, protocol, a[14], data, end; };
    SEC("tc") int program(struct packet *packet) { ${body} }
    SEC("license") char LICENSE[] = "Apache-2.0";`
  execFileSync('clang', ['-target', 'bpf', '-O2', '-g', '-x', 'c', '-c', '-', '-o', path], { input: source })
  return path
}

const SOURCES = join(import.meta.dirname, '../../../datapath')

/** Makes another checkout of the sources, not compiled yet. */
function checkout(name: string): string {
  const folder = join(directory, name)
  cpSync(SOURCES, folder, { recursive: true, filter: (path) => !/\.o(\.sum)?$/u.test(path) })
  return join(folder, 'kernel')
}

const compile = (folder: string) => execFileSync('sh', [join(folder, 'compile.sh')], { stdio: 'pipe' })
const objectsOf = (folder: string) =>
  new Map(
    readdirSync(join(folder, 'programs'))
      .filter((name) => name.endsWith('.o'))
      .map((name) => [name, readFileSync(join(folder, 'programs', name), 'hex')]),
  )

const load = (path: string) => loadObject({ path, programs: ['program'], maps: [] })

it('loads a valid object and can close it twice', () => {
  const object = load(compiled('right', 'return packet->length > 100 ? 0 : -1;'))
  expect(object.programs.program).toBeGreaterThan(2)
  object.close()
  object.close()
})

it('includes the end of the verifier log if a program is rejected', () => {
  const path = compiled('wrong', 'return *(volatile int *)(long)packet->length;')
  let message = ''
  try {
    load(path)
  } catch (error) {
    expect(error).toMatchObject({ code: 'E_NO_BPF' })
    message = (error as Error).message
  }
  expect(message).toMatch(/cannot load program into the kernel: .*\n(.*\n)*.*invalid mem access/)
  expect(message.split('\n').length).toBeLessThan(40)
})

it('reports a missing or invalid object file', () => {
  expect(() => load(join(directory, 'none.o'))).toThrow(/none\.o is missing/)
  const text = join(directory, 'text.o')
  writeFileSync(text, 'text')
  expect(() => load(text)).toThrow(/libbpf cannot read .*text\.o/)
})

it('sets all constants or none', () => {
  const path = join(directory, 'constants.o')
  const source = `#define SEC(name) __attribute__((section(name), used))
    struct packet { unsigned int length; };
    const volatile struct { unsigned int first, second; } constants;
    SEC("tc") int program(struct packet *packet) { return constants.first * 10 + constants.second; }
    SEC("license") char LICENSE[] = "Apache-2.0";`
  execFileSync('clang', ['-target', 'bpf', '-O2', '-g', '-x', 'c', '-c', '-', '-o', path], { input: source })
  const verdictWith = (...values: number[]): number => {
    const object = loadObject({ path, programs: ['program'], maps: [], constants: Uint32Array.from(values) })
    const { verdict } = runBpfProgram(object.programs.program, new Uint8Array(60))
    object.close()
    return verdict
  }
  expect(verdictWith(4, 2)).toBe(42)
  expect(() => verdictWith(4)).toThrow(expect.objectContaining({ code: 'E_NO_BPF' }) as Error)
})

it('compiles reproducibly in any directory and rebuilds only what has changed', () => {
  const [here, there] = [checkout('here'), checkout('in/another/place')]
  compile(here)
  compile(there)
  const before = objectsOf(here)
  expect(before.size).toBeGreaterThan(1)
  expect(objectsOf(there)).toEqual(before)

  const [bypass, datapath] = ['bypass.bpf.o', 'dpr.bpf.o'].map((name) => join(here, 'programs', name))
  const loadBoth = () => {
    loadObject({ path: bypass!, programs: ['dpr_bypass'], maps: [] }).close()
    loadObject({
      path: datapath!,
      programs: ['dpr_tc'],
      maps: [],
      entries: { flows: 1, openings: 1, lanes: 1 },
    }).close()
  }
  loadBoth()
  // The changed file is read by the engine's programs only.
  appendFileSync(join(here, 'programs/include/rules.h'), '/* changed */\n')
  expect(loadBoth).toThrow(/dpr\.bpf\.o is out of date with its C sources/)
  const madeMs = statSync(bypass!).mtimeMs
  compile(here)
  loadBoth()
  expect(statSync(bypass!).mtimeMs).toBe(madeMs)
})

describe('the libbpf library', () => {
  const kernel = join(import.meta.dirname, '../../../datapath/kernel')
  const [systems, own] = ['/usr/lib/*/libbpf.so*', `${kernel}/lib/*.so.1`]
  /** Name of the library file that a process loads in which these files are empty; or what is wrong. */
  function loadedWithout(...files: string[]): string {
    const hide = ['true', ...files.map((file) => `for f in ${file}; do mount --bind /dev/null $f; done`)]
    const script = `
      const { xdpProgram } = await import('${kernel}/loader/libbpf.ts')
      try { xdpProgram(1) } catch (error) { console.log(error.code, error.message + ';', error.remedy) }
      const maps = (await import('node:fs')).readFileSync('/proc/self/maps', 'latin1')
      console.log(/\\S*libbpf\\S*/u.exec(maps)?.[0].split('/').at(-1))`
    const node = [process.execPath, '--input-type=module', '-e', script]
    return spawnSync('unshare', ['-m', 'sh', '-c', `${hide.join('; ')}; exec "$@"`, 'sh', ...node]).stdout.toString()
  }

  it.each([
    ['is the system’s', [], /^libbpf\.so\.1/u],
    ['is the bundled copy if the system has none', [systems], /^libbpf-\w+\.so\.1$/mu],
    [
      'is reported with a remedy if it cannot be loaded',
      [systems, own],
      /^E_NO_LIBBPF libbpf cannot be loaded: .*; Install libelf and zlib/u,
    ],
  ])('%s', (_name, hidden, loaded) => {
    expect(loadedWithout(...hidden)).toMatch(loaded)
  })
})
