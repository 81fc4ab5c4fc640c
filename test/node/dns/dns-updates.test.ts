/** When changes of the address list are published, in virtual time, with a hook that records its arguments. */
import { chmodSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import type { DnsUpdateTask } from '../../../gossip/types.ts'
import { DnsUpdates } from '../../../node/dns/dns-updates.ts'
import { eventually } from '../../patience.ts'
import { temporaryDirectory } from '../../temporary.ts'
import { memberOf } from '../members.ts'
import { clusterStateOf } from '../cluster-states.ts'

const directory = temporaryDirectory('names')

it('a removed address is published immediately, and a new address after a short delay', async () => {
  const [hook, told] = [join(directory, 'hook'), join(directory, 'told')]
  writeFileSync(told, '')
  writeFileSync(hook, `#!/bin/sh\necho "$*" >> ${told}\n`)
  chmodSync(hook, 0o755)
  let nowMs = 0
  let ours: readonly DnsUpdateTask[] = []
  const names = new DnsUpdates({
    config: {
      ...clusterStateOf({ members: [memberOf('h1', {}, { self: true })] }).config,
      hooks: { failover: 'arp', names: hook },
    },
    control: { setNames: (tasks) => (ours = tasks) },
    warnings: { raise: () => true, clear: () => true },
    book: { record: () => undefined },
    now: () => nowMs,
  })
  const look = (ms: number, dead: readonly string[]): void => {
    nowMs += ms
    const members = ['h1', 'h2', 'h3'].map((name, i) => {
      const address = `10.1.0.10${i + 1}`
      const attachments = [{ segment: name, address: `10.1.0.${i + 1}`, mac: '02:00:00:00:00:01', mtu: 1_500 }]
      const record = { homes: [address], accepts: [address], announces: [{ address, epoch: 1 }], attachments }
      const status = dead.includes(name) ? 'dead' : 'alive'
      return memberOf(name, { ...record, names: [...ours] }, { self: i === 0, status })
    })
    names.tick(clusterStateOf({ members, nowMs }))
  }
  const lines = (): string[] => readFileSync(told, 'utf8').trimEnd().split('\n')
  const expected: string[] = []
  /** Waits for the program, which takes real time, while the virtual time stands still. */
  const untilTold = async (line: string, dead: readonly string[]): Promise<void> => {
    expected.push(line)
    const count = (): number => {
      look(0, dead)
      return lines().length
    }
    await eventually('what the program was told', count, (found) => found >= expected.length, { withinMs: 20_000 })
    expect(lines()).toEqual(expected)
  }
  for (let round = 0; round < 50; round++) look(100, [])
  await untilTold('10.1.0.101 10.1.0.102 10.1.0.103', [])
  look(100, ['h3'])
  await untilTold('10.1.0.101 10.1.0.102', ['h3'])
  look(100, [])
  look(100, ['h2'])
  await untilTold('10.1.0.101', ['h2'])
  look(400, ['h2'])
  await untilTold('10.1.0.101 10.1.0.103', ['h2'])
  names.close()
})
