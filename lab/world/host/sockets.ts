/** Shows a simulated machine's sockets as sock_diag does. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { HostSockets } from '../../../node/host/sockets.ts'
import { Listeners } from '../../../system/sockets/listeners.ts'
import {
  SocketList,
  TCP_ESTABLISHED,
  TCP_FIN_WAIT1,
  TCP_LAST_ACK,
  TCP_SYN_RECV,
} from '../../../system/sockets/local-sockets.ts'
import type { SocketSource } from '../../../system/sockets/socket-reader.ts'
import type { Stack } from '../machine/stack.ts'
import type { TcpSocket } from '../machine/tcp.ts'

const DUMP_MS = 2
const STATES: Partial<Record<TcpSocket['state'], number>> = {
  established: TCP_ESTABLISHED,
  'syn-received': TCP_SYN_RECV,
  'fin-wait': TCP_FIN_WAIT1,
  'last-ack': TCP_LAST_ACK,
}

export function simulatedSockets(stack: Stack): HostSockets {
  const { tcp, udp } = stack
  return {
    readers: () => () => socketReader(stack),
    counts: async () => String(tcp.sockets.size),
    listeners: () => ({
      async read() {
        const listeners = new Listeners()
        for (const port of tcp.listeners.keys()) listeners.add('tcp', port, undefined, 4)
        for (const port of udp.keys()) listeners.add('udp', port, undefined, 4)
        return listeners
      },
      close: () => undefined,
    }),
    async activity(_ports, visit) {
      for (const { sinceMs, ...server } of tcp.queued)
        visit({ ...server, type: 'queued', ageMs: stack.now() - sinceMs })
      for (const { tuple, writtenMs } of tcp.sockets.values()) {
        if (writtenMs !== undefined)
          visit({ address: tuple.local, port: tuple.localPort, type: 'answered', ageMs: stack.now() - writtenMs })
      }
    },
    async end(scope, isSelected = () => true) {
      const selected = [...tcp.sockets.values()].filter(
        ({ state, tuple: { local, localPort, remote, remotePort } }) =>
          state === 'established' &&
          scope.has(local, localPort) &&
          isSelected(remote, remotePort * 0x1_0000 + localPort),
      )
      await sleep(DUMP_MS)
      for (const socket of selected) socket.abort()
      return { ended: selected.length, left: 0 }
    },
    // All simulated clients have machines of their own.
    localClients: () => ({ list: async () => [], end: async () => 0, close: async () => undefined }),
    sysctl: (name) => (name === 'ip_local_port_range' ? '32768 60999' : ''),
  }
}

function socketReader({ tcp, now }: Stack): SocketSource {
  let lists = 0
  return {
    list(scope) {
      const list = new SocketList(scope, now())
      for (const { tuple, state } of tcp.sockets.values())
        list.add(tuple.remote, tuple.remotePort, tuple.local, tuple.localPort, STATES[state] ?? 0)
      lists++
      return sleep(DUMP_MS, list.finish())
    },
    counters: () => ({ lists, fromText: 0, translated: 0, interrupted: 0, ignored: 0, incomplete: 0 }),
    close: () => undefined,
  }
}
