/**
 * Starts the TUN datapath before the rest of the daemon, to shorten restarts. Redirected flows stall during a restart,
 * and most of that time goes into loading code for gossip, servers and schemas. So the datapath starts first, with the
 * flows and snapshot that the previous daemon saved (datapath-file.ts). Its packet thread forwards while the main
 * thread finishes starting.
 *
 *   saved state valid, same interfaces ─▶ lock ─▶ TUN device, packet thread ─▶ snapshot, flows, sockets ─▶ steering
 *
 * If any precondition fails, the daemon does a normal start.
 */
import type { HostSetup } from '../../../datapath/host/host-setup.ts'
import { SocketScope, type LocalSockets } from '../../../system/sockets/local-sockets.ts'
import { PROTOCOL_TCP } from '../../../system/ip/protocols.ts'
import { readClusterKeys } from '../../features/members/cluster-keys.ts'
import { readReach, withReach } from '../../features/members/reached-at.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import type { DatapathChoice, HostDatapath } from '../../host/forwarding.ts'
import type { EarlyHost } from '../../host/host.ts'
import type { HostSockets } from '../../host/sockets.ts'
import { takeDatapath, type SavedDatapath } from '../datapath-file.ts'
import { resolveAttachments } from '../../host/links/host-facts.ts'
import { aliasNumbersByNodeIp } from '../../state/own-record.ts'
import type { Logger } from '../../base/log.ts'
import type { SingleInstance } from '../../host/process/single-instance.ts'
import { flowsOfSockets } from '../../features/flows/sync/own-flows.ts'
import { chooseDatapath, createDatapath } from './datapath-settings.ts'

export interface EarlyStart {
  log: Logger
  lock: SingleInstance
  choice: DatapathChoice
  setup: HostSetup
  datapath: HostDatapath
  left: SavedDatapath
  /**
   * Called when the datapath fails. The initial handler exits the process, and the guard process then removes the
   * steering filters. The daemon installs its own handler later in the startup.
   */
  failed: (error: unknown) => void
}

async function listSockets(
  sockets: HostSockets,
  scope: SocketScope,
  { transparent }: DatapathChoice,
): Promise<LocalSockets> {
  const reader = sockets.readers(transparent?.table)()
  try {
    return await reader.list(scope)
  } finally {
    reader.close()
  }
}

/**
 * Starts the datapath from the previous daemon's saved state. @returns undefined if that state is missing or unusable
 */
export async function startEarly(host: EarlyHost, configured: ConfigFile): Promise<EarlyStart | undefined> {
  const { files, bootId } = host
  const { boottimeMs } = host.clock
  const config = withReach(configured, readReach(files, configured)) ?? configured
  const left = await takeDatapath(files, config.runtimeDirectory, bootId, boottimeMs())
  if (left === undefined || config.datapath.engine === 'bpf') return undefined
  const log = host.process.createLogger(config.log)
  const undo: (() => Promise<void> | void)[] = []
  try {
    await host.process.preflight()
    const lock = await host.process.lock()
    undo.push(() => lock.release())
    host.directories.quarantineUntrusted(config)
    const attachments = resolveAttachments(config, host.interfaces.table(config).read())
    const macs = attachments.map(({ ifindex, mac }) => `${ifindex} ${mac}`)
    if (macs.join(' ') !== left.macs.join(' ')) throw new Error('the interfaces have changed')
    const savedFlows = left.flows.reduce((sum, { client }) => sum + client.length, 0)
    const choice = chooseDatapath(host.forwarding, config, attachments, log, savedFlows)
    undo.push(() => choice.close())
    if (choice.programs !== undefined) throw new Error('the datapath has changed from TUN to eBPF')
    const activeDatapath = createDatapath(config, attachments, readClusterKeys(files, config), choice)
    const setup = choice.createSetup()
    undo.push(async () => {
      await setup.open({ holdResets: true })
      await activeDatapath.close()
    })
    await Promise.all([setup.repair({ starting: true }), activeDatapath.open()])
    await setup.deviceReady(activeDatapath.deviceMac())
    const { addresses, services, self } = left.snapshot
    // Peers may take the VIPs when the previous daemon's lease expires, so the datapath must not answer ARP any longer.
    const leaseUntilMs = left.untilMs
    // Hold unknown mid-stream packets (flow misses) until the rest of the daemon is up and can ask peers about their
    // flows.
    const held = addresses.map((one) => ({ ...one, flowMisses: { do: 'hold' as const } }))
    activeDatapath.publish({ ...left.snapshot, addresses: held, leaseUntilMs })
    // Import the connections that the kernel accepted while no daemon was running.
    const ports = services.flatMap(({ protocol, port }) => (protocol === PROTOCOL_TCP ? [port] : []))
    const scope = new SocketScope(
      addresses.map(({ address }) => address),
      ports,
      aliasNumbersByNodeIp(config),
    )
    const sockets = flowsOfSockets(await listSockets(host.sockets, scope, choice), self, boottimeMs())
    let count = 0
    for (const flows of [...left.flows, sockets]) count += (await activeDatapath.transfer.take(flows)).taken
    await setup.steer(left.plan)
    log.info({ event: 'packets', flows: count }, 'packet forwarding resumed; starting the rest of the daemon')
    const failed = (error: unknown): void => host.process.die(error, false)
    const early: EarlyStart = { log, lock, choice, setup, datapath: activeDatapath, left, failed }
    activeDatapath.onFailure((error) => early.failed(error))
    return early
  } catch (error) {
    log.info({ event: 'packets', error }, 'cannot resume from the saved datapath state; doing a normal start')
    for (const step of undo.toReversed()) await step()
    return undefined
  }
}
