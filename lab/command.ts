/** Runs short commands (ip, tc, sysctl) and long-running ones in a lab's namespaces, with output and time limits. */
import { accessSync, constants as modes } from 'node:fs'
import { constants } from 'node:os'
import { delimiter, join } from 'node:path'
import { LabError } from './errors.ts'

/** Directories of ip, tc and sysctl, where a shell that became root by plain `su` does not look. */
const SYSTEM_DIRECTORIES = '/usr/local/sbin:/usr/sbin:/sbin'

export function systemPath(): string {
  return `${process.env['PATH'] ?? '/usr/local/bin:/usr/bin:/bin'}:${SYSTEM_DIRECTORIES}`
}

/** Whether a program can be called by its name. */
export function isInstalled(program: string): boolean {
  return located(program, systemPath()) !== undefined
}

/** Path of a program, found as a shell finds it. */
function located(program: string, path = ''): string | undefined {
  if (program.includes('/')) return program
  const files = path.split(delimiter).map((directory) => join(directory, program))
  return files.find((file) => {
    try {
      accessSync(file, modes.X_OK)
      return true
    } catch {
      return false
    }
  })
}

/** Largest output of a command on stdout, and on stderr. */
const OUTPUT_BYTES_MAX = 64 * 1024 * 1024
const TIMEOUT_MS = 30_000

export interface CommandResult {
  /** Exit code, or 128 + signal number as shells count. */
  code: number
  stdout: string
  stderr: string
}

export interface CommandOptions {
  input?: string | undefined
  /** Time after which the command is killed and the result is an error; 30 s unless said otherwise. */
  timeoutMs?: number | undefined
  env?: NodeJS.ProcessEnv | undefined
}

/**
 * Runs a command to its end, whatever its exit code.
 * @throws LabError E_LAB_COMMAND if it cannot be started, takes too long or says too much
 */
export async function run(argv: readonly string[], options: CommandOptions = {}): Promise<CommandResult> {
  const [program, ...args] = argv as [string, ...string[]]
  const env = options.env ?? { ...process.env, PATH: systemPath() }
  const timeoutMs = options.timeoutMs ?? TIMEOUT_MS
  const file = located(program, env['PATH'])
  const limits = { env, input: options.input, timeoutMs, outputBytesMax: OUTPUT_BYTES_MAX }
  // The module is loaded late: most commands of `dpr` run nothing.
  const { runProgram } = await import('../system/linux/program-run.ts')
  const end = await runProgram(file ?? program, args, limits).catch((cause: Error) => {
    const remedy = `install the package that provides \`${program}\`; \`npm run setup\` installs everything a lab needs`
    throw new LabError('E_LAB_COMMAND', `cannot run ${program}: ${cause.message}`, remedy, cause)
  })
  if (!end.killed) return { code: exitCode(end.code, end.signal), stdout: end.stdout, stderr: end.stderr }
  const why = `${argv.join(' ')} took longer than ${timeoutMs} ms, or printed more than ${OUTPUT_BYTES_MAX} bytes`
  throw new LabError('E_LAB_COMMAND', why, 'check what the command is waiting for')
}

/** Like `run`, and any exit code but 0 is an E_LAB_COMMAND as well. */
export async function runOk(argv: readonly string[], options: CommandOptions = {}): Promise<string> {
  const result = await run(argv, options)
  if (result.code === 0) return result.stdout
  const words = (result.stderr.trim() || result.stdout.trim()).split('\n').slice(-4).join('; ')
  const remedy = 'run the command manually for details'
  throw new LabError('E_LAB_COMMAND', `${argv.join(' ')} failed (${result.code}): ${words}`, remedy)
}

/** Exit code as shells count: 128 + the number of the signal that ended the command. */
export function exitCode(code: number | null, signal: NodeJS.Signals | null): number {
  if (code !== null) return code
  return 128 + (signal === null ? 0 : constants.signals[signal])
}

/**
 * Command line that runs a command in a namespace. `ip netns exec` replaces itself by the command, so the pid of the spawned
 * process is the command's own.
 */
export function inNamespace(namespace: string, argv: readonly string[]): string[] {
  return ['ip', 'netns', 'exec', namespace, ...argv]
}
