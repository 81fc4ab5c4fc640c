/**
 * Records the running command of `dpr node deploy`, so that no later deploy overlaps a command that has outlived its
 * deploy. Killing that command instead could leave a release half installed, and an inherited lock would stay with
 * the servers that the command starts.
 */
import { existsSync, realpathSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { NodeError } from '../../base/errors.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { startTicksOf } from '../../../system/linux/process-start.ts'

export class DeployPidFile {
  readonly #path: string

  /** @param socket the control socket, whose directory holds the file */
  constructor(socket: string) {
    this.#path = join(dirname(existsSync(socket) ? realpathSync(socket) : socket), 'deploy-command.pid')
  }

  /** @throws NodeError E_DEPLOY_BUSY if the recorded process is running */
  refuseIfRunning(): void {
    const [, pid, startTicks] = /^(\d+) (\d+)\n$/u.exec(readTextOr(this.#path)) ?? []
    if (pid === undefined || startTicksOf(Number(pid)) !== Number(startTicks)) return
    throw new NodeError('E_DEPLOY_BUSY', `the command of an earlier deploy is still running, as process ${pid}`, {
      remedy: 'wait until it exits, or end it',
    })
  }

  /** Does not sync, because the command is unrecorded until this returns. @throws Error */
  write(pid: number): void {
    const startTicks = startTicksOf(pid)
    if (startTicks !== undefined) writeFileSync(this.#path, `${pid} ${startTicks}\n`, { mode: 0o600 })
  }

  remove(): void {
    try {
      rmSync(this.#path)
    } catch {
      // A file that names an exited process has no effect.
    }
  }
}
