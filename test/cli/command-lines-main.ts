/**
 * Runs `dpr` command lines one after another in this process. The entry module is reloaded for each, while its imports
 * stay cached. Sends each command's output and exit code to the parent. See run-dpr.ts.
 */
import { registerHooks } from 'node:module'
import { join } from 'node:path'
import { inspect } from 'node:util'

export interface CommandLine {
  args: string[]
  /** All variables that the command sees, besides the name by which it was called. */
  env: Record<string, string>
}

export interface Ended {
  exitCode: number
  stdout: string
  stderr: string
}

const ENTRY = join(import.meta.dirname, '../../cli/main.ts')
/** Modules that read the command line while they are loaded. */
const RELOADED = /\/cli\/(?:main|selected-commands)\.ts$/u

/** An exit, thrown where a process would have ended. */
class Exit extends Error {}

let turn = 0
registerHooks({
  resolve(specifier, context, next) {
    const resolved = next(specifier, context)
    return RELOADED.test(resolved.url) ? { ...resolved, url: `${resolved.url}?turn=${turn}` } : resolved
  },
})

process.on('uncaughtException', (error) => {
  // The error is a fault of the program: the answer is what Node would have printed, and the next line gets another process.
  if (!(error instanceof Exit)) {
    process.send!({ exitCode: 1, stdout: '', stderr: inspect(error) }, () => process.kill(process.pid, 'SIGKILL'))
  }
})
process.on('message', (line: CommandLine) => {
  void runLine(line).then((ended) => process.send!(ended))
})

const { DPR_CALLED_AS } = process.env
/** Listeners of this file; those that a command adds would have ended with its process. */
const listeners = new Map(process.eventNames().map((name) => [name, process.listeners(name as 'exit')]))

function forgetListeners(): void {
  for (const name of process.eventNames()) {
    const own = listeners.get(name) ?? []
    for (const each of process.listeners(name as 'exit')) if (!own.includes(each)) process.off(name, each)
  }
}

function exitCodeNow(): number {
  return Number(process.exitCode ?? 0)
}

async function runLine({ args, env }: CommandLine): Promise<Ended> {
  turn++
  process.argv = [process.execPath, ENTRY, ...args]
  process.env = { ...env, DPR_CALLED_AS }
  process.exitCode = undefined
  forgetListeners()
  const written = { stdout: '', stderr: '' }
  for (const name of ['stdout', 'stderr'] as const) {
    process[name].write = (text: string | Uint8Array, ...more: unknown[]) => {
      written[name] += typeof text === 'string' ? text : Buffer.from(text).toString()
      const done = more.findLast((each) => typeof each === 'function')
      if (done !== undefined) queueMicrotask(() => done())
      return true
    }
  }
  const exited = new Promise<void>((resolve) => {
    process.exit = (code) => {
      process.exitCode = code ?? process.exitCode
      resolve()
      throw new Exit()
    }
  })
  // A command that has failed ends the loading of the entry by an exit.
  const loaded = import(ENTRY).catch((error: unknown) => {
    if (!(error instanceof Exit)) throw error
  })
  await Promise.race([loaded, exited])
  return { exitCode: exitCodeNow(), ...written }
}
