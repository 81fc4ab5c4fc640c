/** Lets one instance of a command at a time change this host's files. The kernel releases a killed process's lock. */
import { setTimeout as sleep } from 'node:timers/promises'
import { NodeError, errnoOf } from '../../node/base/errors.ts'
import { acquireSingleInstance } from '../../node/host/process/single-instance.ts'

const POLL_MS = 100
/** Maximum wait for the other instance, which has its own timeouts. */
const WAIT_MS = 600_000

/** @throws NodeError E_ALREADY_RUNNING */
export async function lockCommand(command: 'join' | 'token', onWait?: () => void): Promise<AsyncDisposable> {
  const name = `dpr-${command}`
  for (let waitedMs = 0; waitedMs < WAIT_MS; waitedMs += POLL_MS) {
    try {
      return await acquireSingleInstance(name)
    } catch (error) {
      if (errnoOf(error) !== 'E_ALREADY_RUNNING') throw error
    }
    if (waitedMs === 0) onWait?.()
    await sleep(POLL_MS)
  }
  const remedy = `wait for it, or stop it; ss -xlp src unix:@${name} shows its process`
  throw new NodeError('E_ALREADY_RUNNING', `another dpr ${command} is still running on this host`, { remedy })
}
