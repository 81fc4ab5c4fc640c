/** Keep-alive client connections that stay idle until the test triggers a request. See idle-client-main.ts. */
import { once } from 'node:events'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'

export interface IdleConnection {
  address: string
  /** Host that answered; empty: none yet. */
  host: string
  answers: number
  /** Way in which the client learnt that the connection is over: FIN, or an error's code; empty: it goes on. */
  end: string
}

export interface IdleClients {
  now: () => readonly IdleConnection[]
  /** Sends another request on every open connection. */
  ask: () => void
  /** Ends every open connection by a FIN. */
  end: () => void
}

/** Opens connections, which end with the test at the latest. @param count number of connections to each address */
export function openIdle(lab: Lab, addresses: readonly string[], count: number): IdleClients {
  const main = join(import.meta.dirname, 'idle-client-main.ts')
  const child = lab.spawn('client', [process.execPath, main, String(count), ...addresses], ['pipe', 'pipe', 'inherit'])
  let latest: IdleConnection[] = []
  let text = ''
  child.stdout!.on('data', (chunk: Buffer) => {
    const lines = (text + chunk.toString()).split('\n')
    text = lines.pop()!
    if (lines.length > 0) latest = JSON.parse(lines.at(-1)!) as IdleConnection[]
  })
  onTestFinished(async () => {
    if (child.exitCode !== null) return
    child.kill('SIGKILL')
    await once(child, 'exit')
  })
  return { now: () => latest, ask: () => void child.stdin!.write('\n'), end: () => void child.stdin!.write('end\n') }
}
