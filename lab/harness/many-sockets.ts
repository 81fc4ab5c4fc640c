/**
 * Opens many real connections in the caller's network namespace, spread over child processes because of the open file
 * limit.
 */
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { extname, join } from 'node:path'

export const HELD_PORT = 80
/** Largest number of connections of one child: each takes two descriptors, and there is a hard limit of 20,000 in places. */
const PER_CHILD_MAX = 5_000

export interface HeldSockets {
  /** VIPs of the servers, which are put on lo. */
  addresses: string[]
  release(): Promise<void>
}

export async function holdSockets(count: number): Promise<HeldSockets> {
  const children: ChildProcess[] = []
  const addresses: string[] = []
  const release = async (): Promise<void> => {
    await Promise.all(
      children.map(async (child) => {
        if (child.exitCode !== null || child.signalCode !== null) return
        child.kill('SIGKILL')
        await once(child, 'exit')
      }),
    )
  }
  try {
    for (let left = count; left > 0; left -= PER_CHILD_MAX) {
      const address = `10.1.0.${101 + addresses.length}`
      execFileSync('ip', ['address', 'add', `${address}/32`, 'dev', 'lo'])
      addresses.push(address)
      const file = join(import.meta.dirname, `many-sockets-main${extname(import.meta.filename)}`)
      const child = spawn(process.execPath, [file, address, String(Math.min(left, PER_CHILD_MAX))], {
        stdio: ['pipe', 'pipe', 'inherit'],
      })
      children.push(child)
      const ended = once(child, 'exit').then(() =>
        Promise.reject(new Error('a child process that holds sockets exited')),
      )
      ended.catch(() => undefined)
      await Promise.race([once(child.stdout, 'data'), ended])
    }
  } catch (error) {
    await release()
    throw error
  }
  return { addresses, release }
}
