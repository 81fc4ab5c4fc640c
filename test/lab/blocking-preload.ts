/**
 * Preloaded into the daemons of the tests. From the end of the start to the exit, it reports each call with which the
 * main thread could wait for a disk: synchronous file access, loading a module or a library, and `node:child_process`.
 * The kernel's own file systems, pipes and sockets are exempt. no-blocking.ts fails the test file.
 */
import childProcess from 'node:child_process'
import fs from 'node:fs'
import { isBuiltin, registerHooks, syncBuiltinESMExports } from 'node:module'
import { dirname } from 'node:path'
import { isMainThread } from 'node:worker_threads'
import { EventLog } from '../../node/base/event-log.ts'

/** Magic numbers from statfs(2): proc, sysfs, cgroup, cgroup2, bpf, securityfs, nsfs, pipefs, sockfs, anon_inodefs. */
const KERNEL_FILE_SYSTEMS = new Set([
  0x9fa0, 0x62656572, 0x27e0eb, 0x63677270, 0xcafe4a11, 0x73636673, 0x6e736673, 0x50495045, 0x534f434b, 0x09041934,
])
const { appendFileSync, statfsSync, statSync } = fs
const reportFile = new URL(import.meta.url).searchParams.get('report')!
const reported = new Set<string>()
/** Set during a call that has been judged, because such calls use each other. */
let isInside = false

function report(what: string): void {
  Error.stackTraceLimit = 30
  const frames = new Error(what)
    .stack!.split('\n')
    .filter((line) => /^ +at (?!.*(?:node:|blocking-preload))/u.test(line))
  Error.stackTraceLimit = 10
  const text = [what, ...frames.slice(0, 4)].join('\n')
  if (!reported.has(text)) appendFileSync(reportFile, `${text}\n`)
  reported.add(text)
}

function isInKernel(path: string): boolean {
  try {
    return KERNEL_FILE_SYSTEMS.has(statfsSync(path).type) || statSync(path).isCharacterDevice()
  } catch {
    return isInKernel(dirname(path))
  }
}

function watch(module: object, names: readonly string[], isHarmless: (first: unknown, name: string) => boolean): void {
  for (const name of names) {
    const watched = new Proxy(Reflect.get(module, name) as () => unknown, {
      apply(original, self, args: unknown[]) {
        if (isInside) return Reflect.apply(original, self, args) as unknown
        isInside = true
        try {
          if (!isHarmless(args[0], name)) report(`${name}(${String(args[0])})`)
          return Reflect.apply(original, self, args) as unknown
        } finally {
          isInside = false
        }
      },
    })
    Reflect.set(module, name, watched)
  }
}

function begin(): void {
  const synchronous = Object.keys(fs).filter((name) => /^(?!close|lchmod).*Sync$/u.test(name))
  watch(fs, synchronous, (file, name) => {
    const path = typeof file === 'number' ? `/proc/self/fd/${file}` : String(file)
    return isInKernel(name === 'readlinkSync' ? dirname(path) : path)
  })
  watch(childProcess, ['spawn', 'spawnSync', 'exec', 'execSync', 'execFile', 'execFileSync', 'fork'], () => false)
  watch(process, ['dlopen'], () => false)
  syncBuiltinESMExports()
  registerHooks({
    load(url, context, next) {
      if (!isBuiltin(url)) report(`import(${url})`)
      return next(url, context)
    },
  })
}

// The daemon's children must not load this file.
delete process.env['NODE_OPTIONS']
if (isMainThread) {
  EventLog.prototype.note = new Proxy(Reflect.get(EventLog.prototype, 'note'), {
    apply(note, self, args: Parameters<EventLog['note']>) {
      if (args[0].type === 'started') begin()
      return Reflect.apply(note, self, args)
    },
  })
}
