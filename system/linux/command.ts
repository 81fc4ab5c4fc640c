/**
 * Runs external commands (ip, tc, nft). Their interface is stable across distributions, and an operator can repeat a
 * logged command by hand. No shell is involved: arguments are passed as an array and batches through stdin, which
 * prevents command injection.
 */
import { constants } from 'node:fs'
import { access } from 'node:fs/promises'
import { delimiter, join } from 'node:path'
import { HostError } from '../errors.ts'
import { runProgram } from './program-run.ts'

export type Tool = keyof typeof TOOLS

/** Command timeout, long enough even for an overloaded host. A hung command must not block the daemon's startup. */
const COMMAND_TIMEOUT_MS = 5_000
/**
 * Maximum attempts for a command that is killed by SIGTERM. A supervisor sends SIGTERM to all of the daemon's child
 * processes just as the daemon starts its cleanup.
 */
const ATTEMPTS = 3
/**
 * Output limit, enough for a listing of about 50,000 tc filters. A command that exceeds it fails, which limits memory
 * use.
 */
const OUTPUT_BYTES_MAX = 32 * 1_024 * 1_024
/** System directories that an unprivileged user's PATH may lack. */
const SYSTEM_DIRECTORIES = ['/usr/local/sbin', '/usr/sbin', '/sbin', '/usr/bin', '/bin']

const TOOLS = {
  ip: { code: 'E_TOOL_MISSING_IP', debianPackage: 'iproute2', fedoraPackage: 'iproute' },
  tc: { code: 'E_TOOL_MISSING_TC', debianPackage: 'iproute2', fedoraPackage: 'iproute-tc' },
  nft: { code: 'E_TOOL_MISSING_NFT', debianPackage: 'nftables' },
  wg: { code: 'E_TOOL_MISSING_WG', debianPackage: 'wireguard-tools' },
  'wireguard-go': { code: 'E_TOOL_MISSING_WIREGUARD_GO', debianPackage: 'wireguard-go' },
} as const
const NEEDED: readonly Tool[] = ['ip', 'tc', 'nft']

/** E_HOST_COMMAND for a command that exceeded its time or output limit. Its effect is unknown. */
export class KilledCommandError extends HostError {}

export interface Commands {
  /** Search path in PATH format. It is also passed to child processes that run the same commands. */
  readonly path: string
  /**
   * Runs a command to completion and returns its stdout.
   * @param input the command's stdin, for `-batch -` and `-f -`.
   * @throws HostError E_TOOL_MISSING_*, or E_HOST_COMMAND with the command's error output.
   */
  run(tool: Tool, args: readonly string[], input?: string, timeoutMs?: number): Promise<string>
  /** Returns an E_TOOL_MISSING_* error for each tool that is not installed. By default it checks ip, tc and nft. */
  missing(tools?: readonly Tool[]): Promise<HostError[]>
}

/** The PATH of this process plus the system directories. */
export function systemPath(): string {
  const own = (process.env['PATH'] ?? '').split(delimiter).filter((directory) => directory.startsWith('/'))
  return [...new Set([...own, ...SYSTEM_DIRECTORIES])].join(delimiter)
}

/** Returns the first executable with the tool's name in `path`, or undefined. */
export async function findTool(path: string, tool: Tool): Promise<string | undefined> {
  for (const directory of path.split(delimiter)) {
    const file = join(directory, tool)
    const isExecutable = await access(file, constants.X_OK).then(
      () => true,
      () => false,
    )
    if (isExecutable) return file
  }
  return undefined
}

export function createCommands(path: string = systemPath(), defaultTimeoutMs = COMMAND_TIMEOUT_MS): Commands {
  const found = new Map<Tool, string>()

  /** Cached `findTool`. */
  async function locate(tool: Tool): Promise<string | undefined> {
    const file = found.get(tool) ?? (await findTool(path, tool))
    if (file !== undefined) found.set(tool, file)
    return file
  }

  return {
    path,
    async run(tool, args, input, timeoutMs = defaultTimeoutMs) {
      const file = await locate(tool)
      if (file === undefined) throw toolMissing(tool, path)
      return execute(tool, file, args, path, timeoutMs, input)
    },
    async missing(tools = NEEDED) {
      const lacks: HostError[] = []
      for (const tool of tools) {
        if ((await locate(tool)) === undefined) lacks.push(toolMissing(tool, path))
      }
      return lacks
    },
  }
}

function toolMissing(tool: Tool, path: string, cause?: unknown): HostError {
  const about = TOOLS[tool]
  const { code, debianPackage } = about
  const onFedora = 'fedoraPackage' in about ? ` (Fedora, RHEL: dnf install ${about.fedoraPackage})` : ''
  const remedy = `Install the package ${debianPackage}: apt install ${debianPackage}${onFedora}`
  const what = `the command ${tool} was not found in ${path}`
  if (tool !== 'wireguard-go') return new HostError(code, what, remedy, cause)
  return new HostError(
    code,
    `this kernel has no WireGuard, and ${what}`,
    `${remedy}; or load the wireguard kernel module.`,
    cause,
  )
}

async function execute(
  tool: Tool,
  file: string,
  args: readonly string[],
  path: string,
  timeoutMs: number,
  input?: string,
): Promise<string> {
  const options = {
    env: { PATH: path, LC_ALL: 'C' },
    input,
    timeoutMs,
    outputBytesMax: OUTPUT_BYTES_MAX,
  }
  for (let attempt = 1; ; attempt++) {
    const end = await runProgram(file, args, options).catch((cause: NodeJS.ErrnoException) => {
      if (cause.code === 'ENOENT') throw toolMissing(tool, path, cause)
      throw commandFailed(tool, args, input, '', cause.message)
    })
    if (end.code === 0) return end.stdout
    if (end.signal === 'SIGTERM' && attempt < ATTEMPTS) continue
    const reason = end.killed
      ? `killed after exceeding ${timeoutMs} ms or ${OUTPUT_BYTES_MAX} bytes of output`
      : end.stderr.trim().replaceAll(/\s*\n\s*/g, '; ') || `exited with ${end.signal ?? end.code}`
    const error = commandFailed(tool, args, input, end.stderr, reason)
    throw end.killed ? new KilledCommandError(error.code, error.message, error.remedy) : error
  }
}

function commandFailed(
  tool: Tool,
  args: readonly string[],
  input: string | undefined,
  stderr: string,
  reason: string,
): HostError {
  const batchLine = Number(/Command failed -:(\d+)/.exec(stderr)?.[1])
  const line = Number.isInteger(batchLine) ? input?.split('\n')[batchLine - 1] : undefined
  return new HostError(
    'E_HOST_COMMAND',
    `${tool} ${line ?? args.join(' ')}: ${reason}`,
    'Run the command by hand to reproduce the error. Common causes are a missing kernel module (sch_ingress, ' +
      'cls_u32, act_mirred, nf_tables) or another program that changed the same setting at the same time.',
  )
}

/** Maximum number of commands per process, so that thousands of filters stay well within the command timeout. */
const BATCH_LINES_MAX = 1_024

/** Runs ip or tc commands in batches. Runs nothing if there are no commands. */
export async function runBatch(
  commands: Commands,
  tool: 'ip' | 'tc',
  lines: readonly string[],
  options: readonly string[] = [],
): Promise<void> {
  for (let at = 0; at < lines.length; at += BATCH_LINES_MAX) {
    await commands.run(tool, [...options, '-batch', '-'], `${lines.slice(at, at + BATCH_LINES_MAX).join('\n')}\n`)
  }
}
