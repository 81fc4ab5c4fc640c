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
import { createHostSetup, type HostSetup } from '../../datapath/host/host-setup.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import { createCommands } from '../../system/linux/command.ts'
import { boottimeMs } from '../../system/linux/libc.ts'
import { checkHost } from '../../system/linux/preflight.ts'
import { SocketReader } from '../../system/sockets/socket-reader.ts'
import { SocketScope, type LocalSockets } from '../../system/sockets/local-sockets.ts'
import type { WorkerDatapath } from '../../datapath/tun/worker-datapath.ts'
import { PROTOCOL_TCP } from '../../system/ip/protocols.ts'
import { readClusterKeys } from '../features/members/cluster-keys.ts'
import { readReach, withReach } from '../features/members/reached-at.ts'
import type { ConfigFile } from '../base/config/keys.ts'
import { quarantineUntrustedFiles } from '../host/files/owners.ts'
import { takeDatapath, type SavedDatapath } from './datapath-file.ts'
import { errorLines, exitCodeOf } from '../base/errors.ts'
import { HostTable, readBootId, resolveAttachments } from '../host/links/host-facts.ts'
import { aliasNumbersByNodeIp } from '../state/own-record.ts'
import { escapeInvisible } from '../base/text.ts'
import { createLogger, type Logger } from '../base/log.ts'
import { acquireSingleInstance, type SingleInstance } from '../host/process/single-instance.ts'
import { flowsOfSockets } from '../features/flows/sync/own-flows.ts'
import { chooseDatapath, type DatapathChoice, createDatapath } from './datapath-choice.ts'

export interface EarlyStart {
  log: Logger
  lock: SingleInstance
  choice: DatapathChoice
  host: HostSetup
  datapath: WorkerDatapath
  left: SavedDatapath
  /**
   * Called when the datapath fails. The initial handler exits the process, and the guard process then removes the
   * steering filters. The daemon installs its own handler later in the startup.
   */
  failed: (error: unknown) => void
}

function endAtOnce(error: unknown): never {
  for (const line of errorLines(error)) console.error(escapeInvisible(line))
  process.exit(exitCodeOf(error))
}

async function listSockets(scope: SocketScope, { delivery }: DatapathChoice): Promise<LocalSockets> {
  const reader = new SocketReader({ translations: delivery?.table })
  try {
    return await reader.list(scope)
  } finally {
    reader.close()
  }
}

/**
 * Starts the datapath from the previous daemon's saved state. @returns undefined if that state is missing or unusable
 */
export async function startEarly(configured: ConfigFile): Promise<EarlyStart | undefined> {
  const config = withReach(configured, readReach(configured)) ?? configured
  const left = takeDatapath(config.runtimeDirectory, readBootId(), boottimeMs())
  if (left === undefined || config.datapath.engine === 'bpf') return undefined
  const log = createLogger(config.log)
  const undo: (() => Promise<void> | void)[] = []
  try {
    await checkHost(createCommands())
    const lock = await acquireSingleInstance()
    undo.push(() => lock.release())
    quarantineUntrustedFiles(config)
    const attachments = resolveAttachments(config, new HostTable(config).read())
    const macs = attachments.map(({ ifindex, mac }) => `${ifindex} ${mac}`)
    if (macs.join(' ') !== left.macs.join(' ')) throw new Error('the interfaces have changed')
    const choice = chooseDatapath(
      config,
      attachments.map(({ ifindex }) => ifindex),
      log,
    )
    const { classifier, delivery } = choice
    undo.push(() => {
      classifier.close()
      delivery?.close()
    })
    if (classifier instanceof Programs) throw new Error('the datapath has changed from TUN to eBPF')
    const activeDatapath = createDatapath(config, attachments, readClusterKeys(config), choice)
    const { runtimeDirectory, datapath, exits } = config
    const host = createHostSetup({ runtimeDirectory, device: datapath.device, log, classifier, delivery })
    undo.push(async () => {
      await host.open({ holdResets: true })
      await activeDatapath.close()
    })
    await Promise.all([host.repair({ starting: true }), activeDatapath.open()])
    await host.deviceReady()
    const { addresses, services, self } = left.snapshot
    const leaseUntilMs = boottimeMs() + exits.restartLeaseMs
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
    const sockets = flowsOfSockets(await listSockets(scope, choice), self, boottimeMs())
    let count = 0
    for (const flows of [...left.flows, sockets]) count += (await activeDatapath.transfer.take(flows)).taken
    await host.steer(left.plan)
    log.info({ event: 'packets', flows: count }, 'packet forwarding resumed; starting the rest of the daemon')
    const early: EarlyStart = { log, lock, choice, host, datapath: activeDatapath, left, failed: endAtOnce }
    activeDatapath.onFailure((error) => early.failed(error))
    return early
  } catch (error) {
    log.info({ event: 'packets', error }, 'cannot resume from the saved datapath state; doing a normal start')
    for (const step of undo.toReversed()) await step()
    return undefined
  }
}
