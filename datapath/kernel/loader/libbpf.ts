/**
 * Loads compiled eBPF programs through libbpf, using the koffi FFI. libbpf parses the object file, creates the maps and
 * relocates the programs for the running kernel. Later map access does not need libbpf (bpf-maps.ts).
 */
import { createHash } from 'node:crypto'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { arch } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import koffi from 'koffi'
import { HostError } from '../../../system/errors.ts'
import { bpfError, type LinuxVersion } from './bpf-errors.ts'

/**
 * Libraries to try: the system's libbpf first, then the bundled copy (../lib/build.sh). The copy is needed because DPR
 * requires libbpf 1.0 (2022), and Debian 11 and Ubuntu 22.04 ship older versions.
 */
const LIBRARIES = [
  'libbpf.so.1',
  fileURLToPath(new URL(`../lib/libbpf-${arch() === 'arm64' ? 'aarch64' : 'x86_64'}.so.1`, import.meta.url)),
]
const PROGRAMS = resolve(import.meta.dirname, '../programs')
/** Large objects that only the start loads. The others stay in memory, so that a later load waits for no disk. */
const LOADED_AT_START = new Set(['dpr.bpf.o', 'delivery.bpf.o', 'bypass.bpf.o'])
const LOG_BYTES = 1024 * 1024
const LOG_LINES = 30
const COMPILE = 'Run `sh datapath/kernel/compile.sh`, which needs clang, llvm and libbpf-dev.'
/** Flag for native (driver mode) XDP, from linux/if_link.h. */
const XDP_FLAGS_DRV_MODE = 4
/**
 * Length of a typed array that is large enough that V8 never moves its buffer, so its address can be passed to C (see
 * system/linux/libc.ts).
 */
const UNMOVED_WORDS = 32

/** File descriptors (close-on-exec) of loaded programs and their maps. */
export interface KernelObject<Program extends string, Map extends string> extends Disposable {
  readonly programs: Readonly<Record<Program, number>>
  readonly maps: Readonly<Record<Map, number>>
  /** Closes all descriptors. Attached programs stay loaded and keep their maps. Idempotent. */
  close(): void
}

export interface ObjectOptions<Program extends string, Map extends string> {
  /** Path of the object file, relative to ../programs/. */
  path: string
  /** Names of the programs to load. */
  programs: readonly Program[]
  /** Names of the maps to return descriptors for. `.bss` holds the global variables. */
  maps: readonly Map[]
  /** Overrides of `max_entries`, by map name. */
  entries?: Readonly<Record<string, number>>
  /** Complete contents of `.rodata`, in the layout that the C source defines. */
  constants?: NodeJS.ArrayBufferView
  /** Existing maps to reuse, as file descriptors by name. Their layout must match. */
  reused?: Readonly<Record<string, number>>
  /** Minimum Linux version that can load the programs. */
  since?: LinuxVersion
}

type Library = ReturnType<typeof bind>
let library: Library | undefined
let images: ReadonlyMap<string, Buffer> | undefined

/** The beginning of `struct bpf_object_open_opts`. */
const OPEN_OPTIONS = koffi.struct({ size: 'size_t', name: 'str' })

type Call<Arguments extends unknown[]> = (...args: Arguments) => number

/** Binds the libbpf functions. Handles are pointers, and 0 is NULL. */
function bind(path: string) {
  const lib = koffi.load(path)
  const object = 'uintptr_t'
  const handle = 'uintptr_t'
  // Silence libbpf, which would write to the daemon's stderr. Errors are reported from return codes instead.
  const setPrint = lib.func('libbpf_set_print', 'uintptr_t', ['void *']) as Call<[print: null]>
  setPrint(null)
  return {
    open: lib.func('bpf_object__open_mem', object, ['void *', 'size_t', koffi.pointer(OPEN_OPTIONS)]) as Call<
      [image: Buffer, bytes: number, options: { size: number; name: string }]
    >,
    load: lib.func('bpf_object__load', 'int', [object]) as Call<[object: number]>,
    close: lib.func('bpf_object__close', 'void', [object]) as Call<[object: number]>,
    map: lib.func('bpf_object__find_map_by_name', handle, [object, 'str']) as Call<[object: number, name: string]>,
    setEntries: lib.func('bpf_map__set_max_entries', 'int', [handle, 'uint32']) as Call<[map: number, count: number]>,
    setInitialValue: lib.func('bpf_map__set_initial_value', 'int', [handle, 'void *', 'size_t']) as Call<
      [map: number, value: NodeJS.ArrayBufferView, bytes: number]
    >,
    reuse: lib.func('bpf_map__reuse_fd', 'int', [handle, 'int']) as Call<[map: number, fd: number]>,
    mapFd: lib.func('bpf_map__fd', 'int', [handle]) as Call<[map: number]>,
    program: lib.func('bpf_object__find_program_by_name', handle, [object, 'str']) as Call<
      [object: number, name: string]
    >,
    nextProgram: lib.func('bpf_object__next_program', handle, [object, handle]) as Call<
      [object: number, previous: number]
    >,
    autoload: lib.func('bpf_program__set_autoload', 'int', [handle, 'bool']) as Call<
      [program: number, isWanted: boolean]
    >,
    setLog: lib.func('bpf_program__set_log_buf', 'int', [handle, 'uintptr_t', 'size_t']) as Call<
      [program: number, log: number, bytes: number]
    >,
    programFd: lib.func('bpf_program__fd', 'int', [handle]) as Call<[program: number]>,
    attachXdp: lib.func('bpf_xdp_attach', 'int', ['int', 'int', 'uint32', 'void *']) as Call<
      [ifindex: number, fd: number, flags: number, options: null]
    >,
    xdpProgram: lib.func('bpf_xdp_query_id', 'int', ['int', 'int', 'uintptr_t']) as Call<
      [ifindex: number, flags: number, id: number]
    >,
  }
}

/** Attaches a native XDP program and replaces any existing one. Returns 0 or an errno. */
export function attachXdp(ifindex: number, programFd: number): number {
  return -libbpf().attachXdp(ifindex, programFd, XDP_FLAGS_DRV_MODE, null)
}

/** Returns the ID of an interface's XDP program in any mode, or 0 if there is none. */
export function xdpProgram(ifindex: number): number {
  const id = new Uint32Array(UNMOVED_WORDS)
  return libbpf().xdpProgram(ifindex, 0, Number(koffi.address(id.buffer))) < 0 ? 0 : id[0]!
}

/** @throws HostError E_NO_LIBBPF */
function libbpf(): Library {
  if (library !== undefined) return library
  let loadError = ''
  for (const path of LIBRARIES) {
    try {
      library = bind(path)
      return library
    } catch (error) {
      loadError =
        error instanceof Error ? error.message.replace(/^Failed to load shared library: /u, '') : String(error)
    }
  }
  throw new HostError(
    'E_NO_LIBBPF',
    `libbpf cannot be loaded: ${loadError}`,
    'Install libelf and zlib (Debian and Ubuntu: apt install libelf1 zlib1g), or install libbpf 1.0 or later.',
  )
}

/**
 * Loads programs and creates their maps.
 * @throws HostError E_NO_LIBBPF or E_NO_BPF. If the verifier rejects a program, the message ends with its log.
 */
export function loadObject<Program extends string, Map extends string>({
  path: name,
  programs,
  maps,
  entries = {},
  constants,
  reused = {},
  since,
}: ObjectOptions<Program, Map>): KernelObject<Program, Map> {
  const lib = libbpf()
  images ??= readImages()
  const image = images.get(name) ?? readFileSync(objectPath(name))
  // The name is the prefix of the maps for global variables.
  const object = lib.open(image, image.length, { size: koffi.sizeof(OPEN_OPTIONS), name: basename(name, '.bpf.o') })
  if (object === 0) throw bpfError({ what: `libbpf cannot read ${name}`, errno: koffi.errno() })
  let isOpen = true
  const close = (): void => {
    if (isOpen) lib.close(object)
    isOpen = false
  }
  let log = Buffer.alloc(LOG_BYTES)
  const check = (what: string, result: number): void => {
    if (result < 0) throw bpfError({ what: `cannot ${what}`, errno: -result, words: lastLines(log), since })
  }
  try {
    for (const [name, count] of Object.entries(entries)) {
      check(`set the size of eBPF map ${name}`, lib.setEntries(lib.map(object, name), count))
    }
    if (constants !== undefined) {
      const { byteLength } = constants
      check('set the eBPF program constants', lib.setInitialValue(lib.map(object, '.rodata'), constants, byteLength))
    }
    for (const [name, fd] of Object.entries(reused)) {
      check(`reuse eBPF map ${name}`, lib.reuse(lib.map(object, name), fd))
    }
    const wanted = programs.map((name) => lib.program(object, name))
    for (let program = lib.nextProgram(object, 0); program !== 0; program = lib.nextProgram(object, program)) {
      check('select the eBPF programs to load', lib.autoload(program, wanted.includes(program)))
      // libbpf requests the verifier log only after a program has been rejected.
      check('set the eBPF verifier log buffer', lib.setLog(program, Number(koffi.address(log)), log.length))
    }
    check(`load ${programs.join(', ')} into the kernel`, lib.load(object))
    // libbpf writes the log only while it loads, but `close` would keep the buffer alive.
    log = Buffer.alloc(0)
    return {
      programs: record(programs, (name) => lib.programFd(lib.program(object, name))),
      maps: record(maps, (name) => lib.mapFd(lib.map(object, name))),
      close,
      [Symbol.dispose]: close,
    }
  } catch (error) {
    close()
    throw error
  }
}

function readImages(): Map<string, Buffer> {
  const names = readdirSync(PROGRAMS).filter((name) => name.endsWith('.o') && !LOADED_AT_START.has(name))
  const current = names.filter((name) => !isStale(join(PROGRAMS, name)))
  return new Map(current.map((name) => [name, readFileSync(join(PROGRAMS, name))]))
}

/**
 * Returns the absolute path of an object file.
 * @throws HostError E_NO_BPF if the file is missing or stale
 */
export function objectPath(name: string): string {
  const path = resolve(PROGRAMS, name)
  if (!existsSync(path)) throw new HostError('E_NO_BPF', `${path} is missing`, COMPILE)
  if (isStale(path)) throw new HostError('E_NO_BPF', `${path} is out of date with its C sources`, COMPILE)
  return path
}

/**
 * True if an object file does not match its sources, as can happen after updating a checkout. Published packages
 * contain no C sources and are never stale.
 */
function isStale(object: string): boolean {
  if (!existsSync(object.replace(/o$/u, 'c'))) return false
  const kept = `${object}.sum`
  if (!existsSync(kept)) return true
  // Each line has `sha256sum` format: a checksum, two spaces and a file name.
  const lines = readFileSync(kept, 'latin1').trim().split('\n')
  return lines.some((line) => {
    const [sum, name = ''] = line.split('  ')
    const source = join(dirname(object), name)
    return !existsSync(source) || createHash('sha256').update(readFileSync(source)).digest('hex') !== sum
  })
}

function record<Name extends string>(names: readonly Name[], of: (name: Name) => number): Record<Name, number> {
  return Object.fromEntries(names.map((name) => [name, of(name)])) as Record<Name, number>
}

/** Returns the last lines of the verifier log, which contain the error. */
function lastLines(log: Buffer): string {
  return log.toString('latin1', 0, log.indexOf(0)).trim().split('\n').slice(-LOG_LINES).join('\n')
}
