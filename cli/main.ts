/**
 * Entry point of `dpr`. Finds the command, and lets oclif parse its flags and run it. An error is printed to stderr as
 * `dpr: E_CODE: problem; remedy`, and its exit code comes from node/base/error-codes.ts. With `--json`, the error is also
 * printed as a line of JSON.
 */
import { extname } from 'node:path'
import { inspect } from 'node:util'
import { Config, Errors, run, settings } from '@oclif/core'
import { NodeError, errorJson, errorLines, exitCodeOf } from '../node/base/errors.ts'
import { withoutCredentials } from '../node/base/secrets.ts'
import { escapeInvisible } from '../node/base/text.ts'
import { VERSION } from '../node/base/version.ts'
import { typeable } from './called-as.ts'
import { COMMANDS, TOPICS } from './commands.ts'
import { resolveRequest, wantsJson } from './request.ts'
import { watchStandardOutput } from './standard-output.ts'
import { asMissingPackage, asUsageError } from './usage-errors.ts'

/**
 * oclif configuration. It is defined here instead of in package.json, so that the module path is correct for both the
 * sources and the compiled files.
 */
const PROGRAM = {
  name: 'dpr',
  version: VERSION,
  description: 'Distributed Packet Rewriting: layer 4 load balancing without a separate load balancer.',
  type: 'module',
  oclif: {
    bin: 'dpr',
    topicSeparator: ' ' as const,
    topics: TOPICS,
    commands: {
      strategy: 'explicit' as const,
      target: `./selected-commands${extname(import.meta.filename)}`,
      identifier: 'SELECTED_COMMANDS',
    },
  },
}

const LOAD_OPTIONS = {
  root: import.meta.dirname,
  pjson: PROGRAM,
  ignoreManifest: true,
  userPlugins: false,
  devPlugins: false,
}

async function main(argv: readonly string[]): Promise<void> {
  const request = resolveRequest(Object.keys(COMMANDS), argv)
  // Stop oclif from looking for a TypeScript loader. Node.js runs the sources directly.
  settings.enableAutoTranspile = false
  // Treat a failed write to stdout as an error, except in the daemon, which has its own log writer and must keep
  // running if the disk is full.
  const isDaemon = request.kind === 'command' && request.id === 'node:start'
  if (!isDaemon) {
    watchStandardOutput((error) => {
      printError(error)
      process.exitCode = exitCodeOf(error)
    })
  }
  if (isDaemon || process.env['JOURNAL_STREAM'] !== undefined) {
    const { isJournal, redirectStandardError } = await import('../node/base/standard-streams.ts')
    if (isDaemon || isJournal(2)) redirectStandardError()
  }
  switch (request.kind) {
    case 'unknown':
      throw new NodeError('E_USAGE', request.message, { remedy: request.remedy })
    case 'version':
      console.log(`dpr ${VERSION} (Node ${process.versions.node}, ${process.platform}-${process.arch})`)
      return
    case 'help':
      if (request.argv[0] === '--help')
        await (await import('./root-help.ts')).showRootHelp(await Config.load(LOAD_OPTIONS))
      else await run(request.argv, LOAD_OPTIONS)
      return
    case 'command':
      await runCommand(request.id, request.argv)
  }
}

async function runCommand(id: string, argv: string[]): Promise<void> {
  const config = await Config.load(LOAD_OPTIONS)
  try {
    await config.runCommand(id, argv)
  } catch (error) {
    throw asUsageError(error, id.replaceAll(':', ' '))
  }
}

/** Reports an error and exits immediately, because a failed command may have left sockets or timers open. */
function fail(error: unknown): never {
  if (error instanceof Errors.ExitError) process.exit(error.oclif.exit ?? 1)
  const reported = asMissingPackage(error)
  printError(reported)
  process.exit(exitCodeOf(reported))
}

function printError(error: unknown): void {
  for (const line of errorLines(error)) console.error(escapeInvisible(withoutToken(typeable(line, process.env))))
  if (process.env['DPR_DEBUG'] === '1') console.error(withoutToken(withoutCredentials(inspect(error))))
  if (wantsJson(process.argv.slice(2))) console.error(escapeInvisible(withoutToken(errorJson(error))))
}

/** Hides a join token. Usage errors quote the command line, and may end up in a log such as that of cloud-init. */
function withoutToken(text: string): string {
  return text.replaceAll(/dpr\d+\.[\w-]{16,}(?:\.\w+)?/gu, 'TOKEN')
}

// `process.exit` joins V8's compiler threads, and hangs forever if one of them waits for a garbage collection
// (nodejs/node#54918). A collection releases such threads and leaves them space. cli/dpr exposes `gc`.
const collectGarbage = (): void => globalThis.gc?.()
process.on('exit', collectGarbage).once('beforeExit', () => process.off('exit', collectGarbage))
// Keep SIGUSR1 from opening the Node.js debugger, even if this file is run without the cli/dpr wrapper.
process.on('SIGUSR1', () => undefined)
await main(process.argv.slice(2)).catch(fail)
