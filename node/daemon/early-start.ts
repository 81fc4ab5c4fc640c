/**
 * Starts the engine before the rest of the daemon. A restart of the tun engine is an outage for the flows that this host
 * sends on, and most of it is time in which the next daemon reads its own program: gossip, servers, schemas. So the engine
 * starts before these are loaded, with the flows and the snapshot that the daemon before has left (datapath-file.ts); its
 * worker is a thread of its own, and goes on while the rest starts.
 *
 *   file there, this boot's, the same interfaces ─▶ lock ─▶ device, worker ─▶ snapshot, flows, sockets ─▶ steering
 *
 * If anything is not as it was, the usual start follows, which needs nothing of this.
 */
import { createCommands } from '../../datapath/linux/command.ts'
import { createHostSetup, type HostSetup } from '../../datapath/host/host-setup.ts'
import { checkHost } from '../../datapath/linux/preflight.ts'
import { boottimeMs } from '../../datapath/linux/libc.ts'
import { SocketReader } from '../../datapath/linux/socket-reader.ts'
import { SocketScope, type LocalSockets } from '../../datapath/rules/local-sockets.ts'
import { PROTOCOL_TCP } from '../../datapath/packet/ip-view.ts'
import { Programs } from '../../datapath/kernel/programs.ts'
import type { TunEngine } from '../../datapath/tun/tun-engine.ts'
import { readClusterKeys } from '../members/cluster-keys.ts'
import { readReach, withReach } from '../members/reached-at.ts'
import type { Config } from '../config/keys.ts'
import { setForeignAside } from '../files/owners.ts'
import { takeDatapath, type LeftDatapath } from './datapath-file.ts'
import { errorLines, exitCodeOf } from '../errors.ts'
import { HostTable, readBootId, resolveAttachments } from '../control/host-facts.ts'
import { ownNumbers } from '../control/own-record.ts'
import { seen } from '../text.ts'
import { createLogger, type Logger } from '../log.ts'
import { acquireSingleInstance, type SingleInstance } from './single-instance.ts'
import { flowsOfSockets } from '../handoff/own-flows.ts'
import { chooseEngine, type EngineChoice, createEngine } from './engine-choice.ts'

export interface EarlyStart {
  log: Logger
  lock: SingleInstance
  choice: EngineChoice
  host: HostSetup
  engine: TunEngine
  left: LeftDatapath
  /** Told when the engine fails; until the daemon listens, the process ends at once, and the guard opens the steering. */
  failed: (error: unknown) => void
}

function endAtOnce(error: unknown): never {
  for (const line of errorLines(error)) console.error(seen(line))
  process.exit(exitCodeOf(error))
}

async function listSockets(scope: SocketScope, { delivery }: EngineChoice): Promise<LocalSockets> {
  const reader = new SocketReader({ translations: delivery?.table })
  try {
    return await reader.list(scope)
  } finally {
    reader.close()
  }
}

/** Starts the engine with what the last daemon left. @returns undefined if there is nothing to go on with */
export async function startEarly(said: Config): Promise<EarlyStart | undefined> {
  const config = withReach(said, readReach(said)) ?? said
  const left = takeDatapath(config.runtimeDirectory, readBootId(), boottimeMs())
  if (left === undefined || config.datapath.engine === 'bpf') return undefined
  const log = createLogger(config.log)
  const undo: (() => Promise<void> | void)[] = []
  try {
    await checkHost(createCommands())
    const lock = await acquireSingleInstance()
    undo.push(() => lock.release())
    setForeignAside(config)
    const attachments = resolveAttachments(config, new HostTable(config).read())
    const macs = attachments.map(({ ifindex, mac }) => `${ifindex} ${mac}`)
    if (macs.join(' ') !== left.macs.join(' ')) throw new Error('the interfaces are others')
    const choice = chooseEngine(
      config,
      attachments.map(({ ifindex }) => ifindex),
      log,
    )
    const { classifier, delivery } = choice
    undo.push(() => {
      classifier.close()
      delivery?.close()
    })
    if (classifier instanceof Programs) throw new Error('the other engine runs now')
    const engine = createEngine(config, attachments, readClusterKeys(config), choice)
    const { runtimeDirectory, datapath, exits } = config
    const host = createHostSetup({ runtimeDirectory, device: datapath.device, log, classifier, delivery })
    undo.push(async () => {
      await host.open({ holdResets: true })
      await engine.close()
    })
    await Promise.all([host.repair({ starting: true }), engine.open()])
    await host.deviceReady()
    const { addresses, services, self } = left.snapshot
    const leaseUntilMs = boottimeMs() + exits.restartLeaseMs
    // Orphans that nobody here knows wait for the rest of the daemon, which can ask about them.
    const held = addresses.map((one) => ({ ...one, orphans: { do: 'hold' as const } }))
    engine.publish({ ...left.snapshot, addresses: held, leaseUntilMs })
    // The kernel has accepted connections meanwhile.
    const ports = services.flatMap(({ protocol, port }) => (protocol === PROTOCOL_TCP ? [port] : []))
    const scope = new SocketScope(
      addresses.map(({ address }) => address),
      ports,
      ownNumbers(config),
    )
    const sockets = flowsOfSockets(await listSockets(scope, choice), self, boottimeMs())
    let count = 0
    for (const flows of [...left.flows, sockets]) count += (await engine.transfer.take(flows)).taken
    await host.steer(left.plan)
    log.info({ event: 'packets', flows: count }, 'packets pass again; the rest of the daemon starts')
    const early: EarlyStart = { log, lock, choice, host, engine, left, failed: endAtOnce }
    engine.onFailure((error) => early.failed(error))
    return early
  } catch (error) {
    log.info({ event: 'packets', error }, 'the start begins from nothing')
    for (const step of undo.toReversed()) await step()
    return undefined
  }
}
