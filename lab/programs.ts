/**
 * Command lines of the programs that a lab starts. A checkout runs the TypeScript sources, and an installed package
 * runs the compiled files next to this file.
 */
import { existsSync } from 'node:fs'
import { dirname, extname, join } from 'node:path'
import { systemPath } from './command.ts'

/** The directory of an installed package whose programs are to be run, not those beside this file. */
const installed = process.env['DPR_LAB_INSTALLED']
const here = installed === undefined ? import.meta.dirname : join(installed, 'dist', 'lab')
const extension = installed === undefined ? extname(import.meta.filename) : '.js'
/** Node with the flags that `cli/dpr` gives it. */
const node = [process.execPath, '--disable-sigusr1', '--disable-warning=ExperimentalWarning'] as const

/** Path of `dpr`: `lab/` lies beside `cli/` in a checkout, `dist/lab/` one deeper in a package. */
const dpr = [join(here, '..', 'cli', 'dpr'), join(here, '..', '..', 'cli', 'dpr')].find((path) => existsSync(path))

function entry(name: string): string {
  return join(here, name + extension)
}

export function daemonCommand(configFile: string): string[] {
  return [dpr ?? 'dpr', 'node', 'start', '--config', configFile]
}

/** Whether these are the words of a daemon's command line, or of the guard's that outlives it. */
export function isDaemon(words: readonly string[]): boolean {
  return words.includes('dpr-guard') || words.some((word, i) => word === 'start' && words[i - 1] === 'node')
}

export function serverCommand(shellCommand: string | undefined): string[] {
  return shellCommand === undefined ? [...node, entry('server/main')] : ['sh', '-c', shellCommand]
}

/** Command line of the load generator; the arguments are those of load/main.ts. */
export function loadCommand(args: readonly string[]): string[] {
  return [...node, entry('load/main'), ...args]
}

/** A daemon's environment. `DPR_LAB_PRELOAD` names a module that a daemon from the sources imports first. */
export function daemonEnvironment(extra: Record<string, string> = {}): NodeJS.ProcessEnv {
  const preload = extension === '.ts' && process.env['DPR_LAB_PRELOAD']
  return cleanEnvironment({ ...(preload && { NODE_OPTIONS: `--import=${preload}` }), ...extra })
}

/** The caller's environment without settings of its own DPR, which would override a host's config file. */
export function cleanEnvironment(extra: Record<string, string> = {}): NodeJS.ProcessEnv {
  // No proxy is reached from inside a lab.
  const kept = Object.entries(process.env).filter(([key]) => !key.startsWith('DPR_') && !/_proxy$/iu.test(key))
  const path = dpr === undefined ? systemPath() : `${dirname(dpr)}:${systemPath()}`
  return { ...Object.fromEntries(kept), PATH: path, ...extra }
}
