/** Continuous HTTP load from a lab's client; see load-main.ts. No request is retried. */
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { expect } from 'vitest'
import type { Lab } from '../../../lab/lab.ts'
import { serviceAddressesOf } from '../../../lab/spec.ts'
import { eventually, FailedConnection } from '../../patience.ts'

/** The number of consecutive responses that show which servers are in service. */
const WINDOW = 30

/** Waits until the responses come from exactly these servers. @throws FailedConnection */
export type UntilServedBy = (...names: string[]) => Promise<void>

/** Runs an action under load on all service addresses. Every request must succeed, with the client's own address. */
export async function withoutLoss<T>(lab: Lab, action: (untilServedBy: UntilServedBy) => Promise<T>): Promise<T> {
  const argv = [process.execPath, join(import.meta.dirname, 'load-main.ts'), ...lab.hosts.flatMap(serviceAddressesOf)]
  const client = lab.spawn('client', argv, ['pipe', 'pipe', 'inherit'])
  const closed = once(client, 'close')
  const lines: string[] = []
  createInterface({ input: client.stdout! }).on('line', (line) => lines.push(line))

  const checkLosses = (): void => {
    const lost = lines.filter((line) => line.startsWith('lost '))
    if (lost.length === 0) return
    const examples = new Set([...lost.slice(0, 5), lost.at(-1)])
    throw new FailedConnection(`${lost.length} of ${lines.length} requests failed:\n${[...examples].join('\n')}`)
  }
  const untilServedBy: UntilServedBy = async (...names) => {
    const countMin = lines.length + WINDOW
    const servers = (): string => {
      checkLosses()
      return lines.length < countMin ? '' : [...new Set(lines.slice(-WINDOW))].toSorted().join()
    }
    await eventually(`responses from ${names.join()}`, servers, (found) => found === names.toSorted().join())
  }

  const result = await eventually('the first response', () => lines.length, Boolean)
    .then(() => action(untilServedBy))
    .finally(() => client.stdin!.end())
  expect(await closed).toEqual([0, null])
  checkLosses()
  return result
}
