/** Starts the daemon for `dpr join`: through systemd if its unit reads the configuration, otherwise in the background. */
import { execFile, spawn } from 'node:child_process'
import { closeSync, constants, fstatSync, openSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { NodeError } from '../../node/base/errors.ts'
import { isUnitEnabled, isUnitUsed } from '../../node/host/boot/systemd-unit.ts'
import { makeDirectory } from '../../node/host/files/directory.ts'
import { isInstanceAlive } from '../../node/host/process/single-instance.ts'

export interface StartedDaemon {
  /** Says how the daemon runs. */
  text: string
  /** @throws NodeError E_JOIN_START if the daemon has failed */
  checkAlive(): Promise<void>
}

/** @throws NodeError E_JOIN_START, E_FILE_UNWRITABLE */
export async function startDaemon(configFile: string, stateDirectory: string): Promise<StartedDaemon> {
  return isUnitUsed(configFile) ? startUnit() : startInBackground(configFile, stateDirectory)
}

async function startUnit(): Promise<StartedDaemon> {
  const since = `@${(Date.now() / 1_000).toFixed(3)}`
  // A blocking start could wait for the boot, while the boot waits for this command in cloud-init.
  if (!isUnitEnabled()) {
    await systemctl('enable', 'dpr')
    // An installation without a package may lack this unit.
    await systemctl('--no-block', 'enable', '--now', 'dpr-shutdown').catch(() => undefined)
  }
  await systemctl('--no-block', 'start', 'dpr')
  return {
    text: 'started dpr.service, which also starts at boot',
    async checkAlive() {
      const state = await systemctl('show', 'dpr', '--property', 'ActiveState,Job')
      const hasEnded = /^ActiveState=(?:failed|inactive)$/mu.test(state) && !/^Job=[1-9]/mu.test(state)
      // systemd restarts the daemon after most errors, so only the journal shows those.
      const log = await run('journalctl', ['--unit', 'dpr', '--since', since, '--output', 'cat']).catch(() => '')
      if (hasEnded || lastError(log) !== undefined) throw failure(log, 'journalctl -u dpr')
    },
  }
}

function startInBackground(configFile: string, stateDirectory: string): StartedDaemon {
  makeDirectory(stateDirectory, 0o700)
  const logFile = join(stateDirectory, 'daemon.log')
  const log = openLog(logFile)
  const logStart = fstatSync(log).size
  const program = process.env['DPR_CALLED_AS'] ?? 'dpr'
  const child = spawn(program, ['node', 'start', '--config', configFile, '--no-supervised'], {
    detached: true,
    stdio: ['ignore', log, log],
  })
  closeSync(log)
  let hasEnded = false
  for (const event of ['exit', 'error']) child.once(event, () => (hasEnded = true))
  child.unref()
  return {
    text:
      `started the daemon in the background, with its log in ${logFile}. No systemd unit reads ${configFile}, so ` +
      'nothing restarts the daemon or starts it at boot; see docs/operations.md',
    async checkAlive() {
      // An interrupted dpr join may have started another daemon just before.
      if (hasEnded && !(await isInstanceAlive()))
        throw failure(readFileSync(logFile).subarray(logStart).toString(), logFile)
    },
  }
}

function openLog(path: string): number {
  try {
    return openSync(path, constants.O_WRONLY | constants.O_CREAT | constants.O_APPEND | constants.O_NOFOLLOW, 0o600)
  } catch (error) {
    throw new NodeError('E_FILE_UNWRITABLE', `cannot write ${path}`, { cause: error })
  }
}

function lastError(log: string): string | undefined {
  return log.match(/(?<=^dpr: )E_.*$/gmu)?.at(-1)
}

function failure(log: string, place: string): NodeError {
  const remedy = `see ${place}, fix the cause, and run dpr join again`
  return new NodeError('E_JOIN_START', `the daemon has exited: ${lastError(log) ?? 'it reported no error'}`, { remedy })
}

async function systemctl(...args: string[]): Promise<string> {
  try {
    return await run('systemctl', ['--no-ask-password', ...args])
  } catch (error) {
    throw new NodeError('E_JOIN_START', (error as Error).message, { cause: error })
  }
}

async function run(program: string, args: readonly string[]): Promise<string> {
  return (await promisify(execFile)(program, args)).stdout
}
