/** TCP RSTs sent to clients when a node is stopped, by the daemon or by `dpr node stop` after the daemon has died. */
import { readdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { readBootId } from '../../../node/host/links/host-table.ts'
import { linuxFiles } from '../../../node/host/linux/files.ts'
import { isHostShuttingDown } from '../../../node/host/linux/process.ts'
import { formatIpv4, parseIpv4 } from '../../../system/ip/ip-text.ts'
import type { SocketScope } from '../../../system/sockets/local-sockets.ts'
import type { LocalClient } from '../../../node/host/sockets.ts'
import { ClientResets, type ClientResetsOptions } from '../../../node/daemon/graceful-stop.ts'
import { scratchDirectory } from '../../scratch.ts'

const [P1, P2, P3] = ['10.1.0.101', '10.1.0.102', '10.1.0.103'] as const
const SERVED = { ports: [80, 443], shared: [P1, P3], drainMs: 30_000 }

/** A host on whose `lo` the daemon has put P1 and P2; P3 was there before. */
function host({ isEnding = false, bootId = readBootId(), count = { ended: 3, left: 0 }, throws = false } = {}) {
  const runtimeDirectory = scratchDirectory('leave')
  writeFileSync(join(runtimeDirectory, 'host.json'), JSON.stringify({ version: 1, bootId, addresses: [P1, P2] }))
  const ended: string[] = []
  const said: string[] = []
  const end = async ({ addresses, servicePorts }: SocketScope) => {
    if (throws) throw new Error('no netlink')
    ended.push([...addresses].map(formatIpv4).join(' '), [...servicePorts].join(' '))
    return count
  }
  const open: LocalClient[] = []
  const localClients: ClientResetsOptions['localClients'] = {
    list: async () => open,
    end: async (_addresses, isSelected) => open.length - open.push(...open.splice(0).filter((one) => !isSelected(one))),
  }
  const log = {
    info: (_fields: object, message: string) => void said.push(message),
    warn: (_fields: object, message: string) => void said.push(`! ${message}`),
  }
  const make = () =>
    new ClientResets({
      files: linuxFiles,
      bootId: readBootId(),
      runtimeDirectory,
      log,
      end,
      localClients,
      isHostEnding: async () => isEnding,
    })
  return { clients: make(), make, ended, said, open, runtimeDirectory }
}

describe("a local client's connection", () => {
  const [vip, nodeIp] = [parseIpv4(P2), parseIpv4('10.1.0.1')]
  it.each<[string, Partial<LocalClient>, boolean]>([
    ['that a peer serves', { server: { index: 1, generation: 1 } }, true],
    ['from the VIP to its owner', { source: vip, vip, server: 'other' }, true],
    ["from the node IP to the VIP's owner", { vip, server: 'other' }, false],
    ['to the local server at a VIP', { vip }, true],
    ['to the local server at the node IP', {}, false],
    ['to a target port at the node IP', { hasTargetPort: true }, true],
  ])('%s', async (_name, fields, breaks) => {
    const { clients, open } = host()
    const ends = { client: nodeIp, ports: 80 }
    const usual = {
      ...ends,
      source: nodeIp,
      vip: nodeIp,
      atServer: ends,
      isEstablished: true,
      hasTargetPort: false,
    }
    const client: LocalClient = { ...usual, server: 'here', ...fields }
    clients.note(SERVED)
    open.push(client)
    await clients.send()
    expect(open).toHaveLength(breaks ? 0 : 1)
    // The pool reconnects before the VIP is removed.
    open.splice(0, 1, client)
    expect(await clients.localClients()).toHaveLength(breaks ? 1 : 0)
    await clients.forget()
    await clients.endLocalClients()
    expect(open).toHaveLength(breaks ? 0 : 1)
  })
})

describe('connections are reset', () => {
  const rows: { name: string; isEnding: boolean; addresses: string }[] = [
    { name: 'if their VIP is removed and can fail over to a peer', isEnding: false, addresses: P1 },
    { name: 'for all VIPs if the host is shutting down', isEnding: true, addresses: `${P1} ${P2}` },
  ]
  it.each(rows)('$name', async ({ isEnding, addresses }) => {
    const { clients, ended, said } = host({ isEnding })
    clients.note(SERVED)
    await clients.send()
    expect([ended, said]).toEqual([[addresses, '80 443'], ['reset the remaining client connections']])
  })

  it('for an IPv6 VIP, which the journal lists separately', async () => {
    const { clients, runtimeDirectory } = host()
    const journal = { bootId: readBootId(), addresses: [], ipv6: { addresses: ['2001:db8::101'] } }
    writeFileSync(join(runtimeDirectory, 'host.json'), JSON.stringify(journal))
    clients.note({ ...SERVED, shared: journal.ipv6.addresses })
    await clients.send()
    expect((await clients.ending())?.scope.addresses).toHaveLength(1)
  })

  it('for an anycast VIP, which has left `lo` during the drain', async () => {
    const { clients, ended } = host()
    clients.note({ ...SERVED, anycast: [P3] })
    await clients.send()
    expect(ended).toEqual([`${P1} ${P3}`, '80 443'])
  })

  it('by the stop command after the daemon has died, which then deletes the saved state', async () => {
    const { clients, make, ended, runtimeDirectory } = host()
    clients.note({ ...SERVED, shared: [] })
    clients.note(SERVED)
    // A command that comes later finds what was noted last.
    await clients.send()
    ended.length = 0
    const later = make()
    await later.send()
    expect(ended).toEqual([P1, '80 443'])
    await later.forget()
    expect(readdirSync(runtimeDirectory)).toEqual(['host.json'])
    await later.send()
    expect(ended).toHaveLength(2)
  })
})

describe('no connections are reset', () => {
  it('for VIPs from an earlier boot', async () => {
    const { clients, ended } = host({ bootId: 'another' })
    clients.note(SERVED)
    await clients.send()
    expect(ended).toEqual([])
  })

  it('if the state files are invalid', async () => {
    const { make, ended, said, runtimeDirectory } = host()
    for (const text of ['', '{', '[]', '{"ports":[0],"shared":[]}', '{"ports":[80],"shared":"10.1.0.101"}']) {
      writeFileSync(join(runtimeDirectory, 'served.json'), text)
      await make().send()
    }
    expect([ended, said]).toEqual([[], []])
  })
})

describe('a stop continues', () => {
  it('with a warning if the kernel cannot reset connections; already closed connections cause no warning', async () => {
    const rows = [
      {
        count: { ended: 0, left: 3 },
        says: '! the kernel did not reset the remaining connections; peers must reset them',
      },
      { count: { ended: 1, left: 2 }, says: 'reset the remaining client connections' },
    ]
    for (const { count, says } of rows) {
      const { clients, said } = host({ count })
      clients.note(SERVED)
      await clients.send()
      expect(said).toEqual([says])
    }
  })

  it('if the kernel cannot be queried or the state cannot be saved', async () => {
    const { clients, said, runtimeDirectory } = host({ throws: true })
    clients.note(SERVED)
    await clients.send()
    expect(said).toEqual(['! failed to reset the remaining client connections'])
    rmSync(runtimeDirectory, { recursive: true })
    clients.note({ ports: [], shared: [], drainMs: 0 })
    await clients.send()
    await clients.forget()
    expect(said.at(-1)).toMatch(/^! the list of served ports is not saved/u)
  })
})

it.each([
  ['running', '', false],
  ['stopping\n', '', true],
  ['starting\n', '', false],
  ['starting\n', '1234 shutdown.target start waiting\n', true],
  ['', '', false],
])(
  'with systemd state %j and shutdown.target jobs %j, the host is shutting down: %s',
  async (state, jobs, isEnding) => {
    expect(await isHostShuttingDown(async (command) => (command === 'list-jobs' ? jobs : state))).toBe(isEnding)
  },
)
