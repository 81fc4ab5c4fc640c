/** The socket tables of a Linux host: sock_diag, conntrack and /proc. */
import { readFile } from 'node:fs/promises'
import { TranslationTable } from '../../../datapath/delivery/translation-table.ts'
import { RESETS_PER_SECOND } from '../../../datapath/flows/limits.ts'
import { TranslatedServers } from '../../../datapath/paths/translated-servers.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { Conntrack } from '../../../system/sockets/conntrack.ts'
import { ListenerTable } from '../../../system/sockets/listeners.ts'
import type { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { readActivity } from '../../../system/sockets/server-activity.ts'
import { SockDiag } from '../../../system/sockets/sock-diag.ts'
import { SocketReader } from '../../../system/sockets/socket-reader.ts'
import type { HostSockets, EndedSockets } from '../sockets.ts'

export const linuxSockets: HostSockets = {
  readers(translations, ask) {
    const servers = ask && new TranslatedServers({ ask })
    return () => new SocketReader({ connections: new Conntrack(servers), translations })
  },
  counts: readSocketCounts,
  listeners: () => new ListenerTable(),
  activity: readActivity,
  end: endSockets,
  sysctl: (name) => readTextOr(`/proc/sys/net/ipv4/${name}`),
}

/**
 * Reads the IPv4 and IPv6 socket counts (`TCP: inuse 12`). The other fields are ignored because they change with
 * traffic.
 */
async function readSocketCounts(): Promise<string> {
  const texts = await Promise.all(
    ['/proc/net/sockstat', '/proc/net/sockstat6'].map((path) => readFile(path, 'latin1').catch(() => '')),
  )
  return (texts.join('\n').match(/^TCP6?: inuse \d+/gmu) ?? []).join(' ')
}

async function endSockets(
  scope: SocketScope,
  isSelected?: (client: number, ports: number) => boolean,
): Promise<EndedSockets> {
  const diag = new SockDiag()
  const translations = TranslationTable.attached()
  try {
    return await diag.end(scope.with(translations), RESETS_PER_SECOND, isSelected)
  } finally {
    translations?.close()
    diag.close()
  }
}
