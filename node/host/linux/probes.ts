/** The probes of a Linux host, over raw and ordinary sockets. */
import { createSocket } from 'node:dgram'
import { connect } from 'node:net'
import { INJECTED_PRIORITY } from '../../../datapath/kernel/filters-layout.generated.ts'
import { AddressProber } from '../../../datapath/paths/address-prober.ts'
import { AnycastBeacons } from '../../../datapath/paths/anycast-beacons.ts'
import { ClientProber } from '../../../datapath/paths/client-prober.ts'
import { HostPing } from '../../../datapath/paths/host-ping.ts'
import { Neighbours } from '../../../datapath/paths/neighbours.ts'
import { HairpinDevice, type ServiceEndpoint } from '../../../datapath/tun/hairpin-device.ts'
import { isIpv6Text } from '../../../system/ip/ip-text.ts'
import { createCommands } from '../../../system/linux/command.ts'
import { isAddressMissing } from '../../../system/linux/local-address.ts'
import { hasUdpReplies } from '../../../system/linux/nft-chains.ts'
import { readTranslations } from '../../../system/sockets/translations.ts'
import { halfOpenCheck } from '../checks/half-open-check.ts'
import { sourceReader } from '../checks/load-sources.ts'
import { LocalPrograms } from '../checks/local-program.ts'
import { keepLocal, keepUdpLocal } from '../checks/local-socket.ts'
import { checkRunner } from '../checks/run-check.ts'
import { WebCheck } from '../checks/web-check.ts'
import { readFirewall } from '../firewall/read-firewall.ts'
import type { HostProbes, ServerProbes, ProbeResult } from '../probes.ts'
import { containerProbes } from '../published-ports/container-probes.ts'

const LOOPBACK_TIMEOUT_MS = 300

export const linuxProbes: HostProbes = {
  neighbours: () => new Neighbours(),
  ping: () => new HostPing(),
  clients: () => new ClientProber(INJECTED_PRIORITY),
  addresses: () => new AddressProber(),
  beacons: (nodeAddress) => new AnycastBeacons(nodeAddress),
  isPortOpen,
  servers: serverProbes,
  loadSource: sourceReader,
}

function serverProbes(stopped: AbortSignal): ServerProbes {
  const outside = new HairpinDevice()
  const programs = new LocalPrograms()
  const commands = createCommands()
  const containers = containerProbes(probeByLoopback)
  return {
    containers,
    check: checkRunner(outside, new WebCheck({ signal: stopped })),
    localProgram: (program, scope) => programs.run(program, scope),
    portProbe: (endpoint) => outside.portProbe(endpoint),
    loopback: probeByLoopback,
    translations: () => readTranslations(commands),
    hasUdpReplies,
    firewall: readFirewall,
    close: async () => {
      containers.close()
      try {
        await programs.close()
      } finally {
        await outside.close()
      }
    },
  }
}

/** Opens a TCP connection, or sends an empty datagram, by default from the address to itself. */
export async function probeByLoopback(
  { protocol, address, port }: ServiceEndpoint,
  source = address,
): Promise<ProbeResult> {
  if (isAddressMissing(source)) return undefined
  const { promise, resolve } = Promise.withResolvers<ProbeResult>()
  const onError = (error: NodeJS.ErrnoException): void => resolve(error.code === 'ECONNREFUSED' ? 'closed' : undefined)
  const timer = setTimeout(() => resolve(undefined), LOOPBACK_TIMEOUT_MS)
  if (protocol === 'tcp') {
    const socket = keepLocal(connect({ host: address, port, localAddress: source }, () => resolve('open')))
    socket.on('error', onError)
    await promise
    socket.destroy()
  } else {
    const socket = keepUdpLocal(createSocket(isIpv6Text(address) ? 'udp6' : 'udp4'))
    socket.on('error', onError).on('message', () => resolve('open'))
    // If this host's firewall rejects the datagram, the send fails before the ICMP error is read.
    socket.on('connect', () => socket.send('', (error) => error && onError(error)))
    socket.bind({ address: source }, () => socket.connect(port, address))
    await promise
    socket.close()
  }
  clearTimeout(timer)
  return promise
}

async function isPortOpen(address: string, port: number, timeoutMs: number): Promise<boolean> {
  return (await halfOpenCheck({ timeoutMs }, { address }, port)).outcome === 'passed'
}
