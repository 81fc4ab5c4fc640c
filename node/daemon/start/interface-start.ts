/** Reads the interfaces at startup, before the host is changed: waits for a late node IP, and refuses what cannot work. */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { KernelLink } from '../../../system/linux/links.ts'
import { hostAddress } from '../../base/config/placeholder.ts'
import { IDENTITY_FILE } from '../../features/members/identity-file.ts'
import type { InterfaceTable } from '../../host/interfaces.ts'
import { unsupportedInterface } from '../../host/links/interface-support.ts'
import type { DaemonContext } from '../context.ts'

/** A VPN often comes up after network-online.target. The wait ends well before systemd's start timeout of 90 s. */
const NODE_IP_WAIT_MS = 60_000
const POLL_MS = 250

/**
 * @param supervised without a supervisor, the operator gets the error for a missing node IP at once
 * @throws NodeError E_INTERFACE_UNKNOWN
 */
export async function interfacesAtStart(
  { host, reloader: { config }, exits, log }: DaemonContext,
  table: InterfaceTable,
  supervised: boolean,
): Promise<KernelLink[]> {
  let links = table.read()
  const isMissing = () =>
    links.every(({ addresses }) => addresses.every(({ address }) => address !== config.nodeAddress))
  if (supervised && config.publishNodeAddress === true && isMissing()) {
    log.warn({ event: 'attachment-trouble' }, `waiting for an interface with the node IP ${hostAddress(config)}`)
    for (let waitedMs = 0; waitedMs < NODE_IP_WAIT_MS && isMissing(); waitedMs += POLL_MS) {
      await sleep(POLL_MS)
      exits.asked.throwIfAborted()
      links = table.read()
    }
  }
  const error = unsupportedInterface(config, links)
  if (error === undefined) return links
  // The node may serve other addresses or act as a backend node.
  if (!host.files.exists(join(config.stateDirectory, IDENTITY_FILE))) throw error
  log.warn({ event: 'attachment-trouble', error }, 'a part of the configuration cannot work on these interfaces')
  return links
}
