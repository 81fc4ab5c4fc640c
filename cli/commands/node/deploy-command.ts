/** The child process of `dpr node deploy`, and the signals that interrupt a deploy. */
import { spawn, type ChildProcess } from 'node:child_process'
import { accessSync, constants, statSync } from 'node:fs'
import { constants as system } from 'node:os'
import { delimiter, resolve } from 'node:path'
import { NodeError, errnoOf } from '../../../node/base/errors.ts'
import { withoutArguments } from '../../../node/base/secrets.ts'
import type { LocalPrograms } from '../../../node/host/checks/local-program.ts'
import type { CommandResult } from '../../../node/interfaces/api/deploy-client.ts'
import type { DeployPidFile } from '../../../node/host/process/deploy-pid-file.ts'

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const
/** The search path of execvp(3) if PATH is not set. */
const PATH_DEFAULT = '/usr/bin:/bin'
/** Exit codes as in a shell: a program that cannot be started, and the offset for a signal number. */
const [NOT_STARTED, SIGNALED] = [126, 128]

export class DeployCommand {
  /** The first signal that this process received. */
  interruptedBy: string | undefined
  readonly #file: string
  readonly #args: readonly string[]
  readonly #isJson: boolean
  readonly #pidFile: DeployPidFile
  #child: ChildProcess | undefined
  #local: LocalPrograms | undefined

  /**
   * @param isJson whether to keep standard output free, by sending the command's output to standard error
   * @throws NodeError E_USAGE if the program does not exist, so that a typo drains no node
   */
  constructor(file: string, args: readonly string[], isJson: boolean, pidFile: DeployPidFile) {
    const directories = file.includes('/') ? ['.'] : (process.env['PATH'] ?? PATH_DEFAULT).split(delimiter)
    if (!directories.some((directory) => isExecutable(resolve(directory, file)))) {
      throw new NodeError('E_USAGE', `${JSON.stringify(withoutArguments(file))} is not an executable program`, {
        remedy: "check the name and PATH; for a shell command line, use -- sh -c 'COMMAND LINE'",
      })
    }
    this.#file = file
    this.#args = args
    this.#isJson = isJson
    this.#pidFile = pidFile
  }

  /** Catches the termination signals, so that this process outlives the command. @returns a function that undoes it */
  catchSignals(): () => void {
    const onSignal = (signal: NodeJS.Signals): void => {
      this.interruptedBy ??= signal
      // A terminal sends Ctrl-C to the command too.
      if (signal !== 'SIGINT') this.#child?.kill(signal)
    }
    for (const signal of SIGNALS) process.on(signal, onSignal)
    return () => SIGNALS.forEach((signal) => process.off(signal, onSignal))
  }

  /** Keeps the command's connections on this node until `close`, so that no peer answers its tests of the new release. */
  async keepLocal(scope: Parameters<LocalPrograms['enter']>[0]): Promise<void> {
    const loaded = await import('../../../node/host/checks/local-program.ts')
    this.#local = new loaded.LocalPrograms()
    this.#local.enter(scope)
  }

  /** Makes the servers that the command has started ordinary clients. */
  async close(): Promise<void> {
    await this.#local?.close()
  }

  run(): Promise<CommandResult> {
    return new Promise<CommandResult>((done, fail) => {
      const child = spawn(this.#file, this.#args, { stdio: [0, this.#isJson ? 2 : 1, 2] })
      this.#child = child
      if (child.pid !== undefined) this.#record(child.pid)
      child.on('error', (error) => child.pid === undefined && fail(error))
      child.once('exit', (code, signal) => {
        this.#pidFile.remove()
        if (signal === null) done({ exitCode: code!, text: `exited with ${code}` })
        else done({ exitCode: SIGNALED + system.signals[signal], text: `was killed by ${signal}` })
      })
    }).catch((error: unknown) => ({ exitCode: NOT_STARTED, text: `could not be started (${errnoOf(error)})` }))
  }

  /** A full disk must not fail the deploy that may repair it. */
  #record(pid: number): void {
    try {
      this.#pidFile.write(pid)
    } catch (error) {
      console.error(`dpr: warning: cannot record the command's process id: ${(error as Error).message}`)
    }
  }
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return statSync(path).isFile()
  } catch {
    return false
  }
}
