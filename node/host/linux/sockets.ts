/** The socket tables of a Linux host: sock_diag, conntrack and /proc. */
import { readFile } from 'node:fs/promises'
import { TranslationTable } from '../../../datapath/delivery/translation-table.ts'
import { RESETS_PER_SECOND } from '../../../datapath/flows/limits.ts'
import { INJECTED_PRIORITY } from '../../../datapath/kernel/filters-layout.generated.ts'
import { resetClients } from '../../../datapath/paths/client-resetter.ts'
import { TranslatedServers } from '../../../datapath/paths/translated-servers.ts'
import { readTextOr } from '../../../system/files/optional-file.ts'
import { Conntrack } from '../../../system/sockets/conntrack.ts'
import { containerConnections } from '../../../system/sockets/container-connections.ts'
import { ListenerTable } from '../../../system/sockets/listeners.ts'
import { SocketScope } from '../../../system/sockets/local-sockets.ts'
import { targetedConnections } from '../../../system/sockets/routed-connections.ts'
import { readActivity } from '../../../system/sockets/server-activity.ts'
import { SockDiag } from '../../../system/sockets/sock-diag.ts'
import { SocketReader } from '../../../system/sockets/socket-reader.ts'
import type { HostSockets, EndedSockets } from '../sockets.ts'
import { LinuxLocalClients } from './local-clients.ts'

const NONE: EndedSockets = { ended: 0, left: 0 }

export const linuxSockets: HostSockets = {
  readers(translations, ask) {
    const servers = ask && new TranslatedServers({ ask })
    return () => new SocketReader({ connections: new Conntrack(servers), translations })
  },
  counts: readSocketCounts,
  listeners: () => new ListenerTable(),
  activity: readActivity,
  end: endSockets,
  localClients: () => new LinuxLocalClients(),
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
  isSelected: (client: number, ports: number) => boolean = () => true,
): Promise<EndedSockets> {
  using diag = new SockDiag()
  using translations = TranslationTable.attached()
  const direct = await diag.end(scope.with(translations), RESETS_PER_SECOND, isSelected)
  const routed = translations?.targetPorts.length ? await endTargetedSockets(diag, scope, isSelected) : NONE
  const inContainers = await containerConnections(scope.with(translations), isSelected)
  const reset = await resetClients(inContainers, INJECTED_PRIORITY)
  return { ended: direct.ended + routed.ended + reset, left: direct.left + routed.left + inContainers.length - reset }
}

/** Resets the connections of routed clients to a target port, which only conntrack assigns to their service. */
async function endTargetedSockets(
  diag: SockDiag,
  scope: SocketScope,
  isSelected: (client: number, ports: number) => boolean,
): Promise<EndedSockets> {
  const sockets = (await targetedConnections(scope))
    .filter(({ original }) =>
      isSelected(original.source, ((original.sourcePort << 16) | original.destinationPort) >>> 0),
    )
    .map(({ reply }) => reply)
  if (sockets.length === 0) return NONE
  const wanted = new Set(sockets.map((one) => [one.destination, one.destinationPort, one.sourcePort].join()))
  const targets = new SocketScope(
    new Set(sockets.map((one) => one.source)),
    new Set(sockets.map((one) => one.sourcePort)),
  )
  return diag.end(targets, RESETS_PER_SECOND, (client, ports) =>
    wanted.has([client, ports >>> 16, ports & 0xffff].join()),
  )
}
