/**
 * A module for `--import` that kills its own process with SIGKILL just before the n-th side effect: writing a sysctl,
 * writing, renaming or removing the journal, running a command, or starting the guard. CRASH_AT sets n. If the process
 * sets it at run time, counting starts then.
 */
import fsPromises from 'node:fs/promises'
import { syncBuiltinESMExports } from 'node:module'
import koffi from 'koffi'

let crashAt: string | undefined
let acts = 0

function act(): void {
  if (crashAt !== process.env['CRASH_AT']) {
    crashAt = process.env['CRASH_AT']
    acts = 0
  }
  acts += 1
  if (acts === Number(crashAt)) process.kill(process.pid, 'SIGKILL')
}

type AnyFunction = (...args: unknown[]) => unknown

function interpose(owner: object, name: string): void {
  const methods = owner as Record<string, AnyFunction>
  const original = methods[name]!
  methods[name] = function interposed(this: unknown, ...args: unknown[]) {
    act()
    return original.apply(this, args)
  }
}

for (const name of ['writeFile', 'rename', 'rm']) interpose(fsPromises, name)
const { load } = koffi
koffi.load = (path) => {
  const library = load(path)
  const func = library.func.bind(library) as AnyFunction
  const counted = (...args: unknown[]): unknown => {
    const call = func(...args) as AnyFunction & { async: AnyFunction }
    if (args[0] !== 'posix_spawn') return call
    const functions = { call, async: call.async }
    for (const name of Object.keys(functions)) interpose(functions, name)
    return Object.assign(functions.call, { async: functions.async })
  }
  return new Proxy(library, { get: (_, key) => (key === 'func' ? counted : Reflect.get(library, key)) as unknown })
}
syncBuiltinESMExports()
