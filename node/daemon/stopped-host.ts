/**
 * Cleans up after a daemon that has exited or crashed, without starting a new one. It either reverts all host changes
 * or only removes the steering filters. The host change journal lists the changes, and its lock prevents cleanup while
 * a daemon is running.
 */
import { existsSync, readlinkSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { TranslationTable } from '../../datapath/delivery/translation-table.ts'
import type { HostLog } from '../../datapath/host/host-context.ts'
import { createHostSetup, type HostSetup } from '../../datapath/host/host-setup.ts'
import { removeHalfWritten } from '../../system/files/atomic-file.ts'
import { removeLeftoverCgroups } from '../../system/linux/cgroup.ts'
import { SocketReader } from '../../system/sockets/socket-reader.ts'
import { readStored } from '../../system/files/stored-file.ts'
import { readBootId } from '../host/links/host-table.ts'
import { restoreAccessTable } from '../host/linux/access-table.ts'
import { linuxFiles } from '../host/linux/files.ts'
import { isHostShuttingDown } from '../host/linux/process.ts'
import { linuxSockets } from '../host/linux/sockets.ts'
import type { LocalClientTable } from '../host/sockets.ts'
import { CONTROL_SOCKET } from '../interfaces/api/control-client.ts'
import { forgetDatapath } from './datapath-file.ts'
import { removePinnedClients } from '../features/flows/affinity/pinned-clients.ts'
import { removeLists } from '../features/flows/resets/list-file.ts'
import { removeRestartHistory } from '../features/members/restart-history.ts'
import { removeState } from '../features/ownership/floating-ips/saved-state.ts'
import { writeVerdicts } from '../features/ownership/roles/verdict-file.ts'
import { openConnections, DrainedFile } from '../features/maintenance/drain/drain.ts'
import { NodeError, errnoOf, sentenceOf } from '../base/errors.ts'
import { acquireSingleInstance, isInstanceAlive } from '../host/process/single-instance.ts'
import { ClientResets } from './graceful-stop.ts'
import { MemberIndexFile } from '../state/member-index.ts'

const JOURNAL = 'host.json'
const JOURNAL_BYTES_MAX = 16_777_216
/** Default TUN device name. The actual name does not matter here, because the journal identifies the filters. */
const DEVICE_USUAL = 'dpr0'
const BUSY_POLL_MS = 100
/**
 * Maximum wait for a response. A starting daemon probes its seeds and joins the cluster before it opens the control
 * socket.
 */
const ANSWER_MS_MAX = 30_000
/** Error codes that mean that a daemon is running or another command is cleaning up. */
const BUSY: readonly (string | undefined)[] = ['E_HOST_BUSY', 'E_ALREADY_RUNNING']

/**
 * Sends a request to the local daemon, and returns undefined if no daemon is running. Retries while a daemon is
 * starting or shutting down and therefore has no control socket.
 * @param ask sends the request; throws E_SOCKET_UNREACHABLE if nothing is listening
 * @throws the error from `ask` if a daemon is running but does not respond in time
 */
export async function answerUnlessGone<T>(
  ask: () => Promise<T>,
  isAlive: () => Promise<boolean> = isInstanceAlive,
  timeoutMs = ANSWER_MS_MAX,
): Promise<T | undefined> {
  const deadlineMs = performance.now() + timeoutMs
  for (;;) {
    // Check for a running daemon before sending the request. If the daemon exits after the check, the retry detects
    // that. If a daemon starts after the check, the cleanup detects that.
    const alive = await isAlive()
    try {
      return await ask()
    } catch (error) {
      if (errnoOf(error) !== 'E_SOCKET_UNREACHABLE') throw error
      if (!alive) return undefined
      if (performance.now() >= deadlineMs) throw error
    }
    await sleep(BUSY_POLL_MS)
  }
}

/**
 * Waits for the local connections that a stop would break, as the daemon would. The kernel keeps serving them
 * meanwhile. Returns early if a daemon starts.
 * @param drainMs drain timeout; undefined uses the previous daemon's value
 * @returns the number of remaining connections
 */
export async function waitForConnections(
  runtimeDirectory: string,
  log: HostLog,
  drainMs: number | undefined,
  onPoll: (left: number) => void,
): Promise<number> {
  if (!existsSync(join(runtimeDirectory, JOURNAL))) return 0
  const localClients = linuxSockets.localClients()
  const clients = clientResets(runtimeDirectory, log, localClients)
  const ending = await clients.ending()
  using translations = TranslationTable.attached()
  const sockets = new SocketReader({ translations })
  const endMs = performance.now() + (drainMs ?? (await clients.drainMs()))
  try {
    for (;;) {
      const left = openConnections(ending && (await sockets.list(ending.scope)), await clients.localClients())
      if (left > 0) onPoll(left)
      if (left === 0 || performance.now() >= endMs || (await isInstanceAlive())) return left
      await sleep(BUSY_POLL_MS)
    }
  } finally {
    sockets.close()
    await localClients.close()
  }
}

/**
 * Reverts all host changes, clears the drain state, and resets the client connections that this breaks. Succeeds if
 * there is nothing to revert. No daemon can start in the meantime.
 * @param busyMs how long to wait for a daemon that is shutting down
 * @returns whether there was anything to revert
 * @throws NodeError E_ALREADY_RUNNING or HostError E_HOST_BUSY while a daemon is running; any cleanup error
 */
export async function undoStoppedHost(runtimeDirectory: string, log: HostLog, busyMs = 0): Promise<boolean> {
  const localClients = linuxSockets.localClients()
  const clients = clientResets(runtimeDirectory, log, localClients)
  let wasLeft: boolean
  try {
    wasLeft = await whenFree(runtimeDirectory, log, busyMs, async (host) => {
      await using _lock = await acquireSingleInstance()
      await clients.send()
      await host.undo()
      await clients.endLocalClients()
      removeLeftoverCgroups()
      rmSync(join(runtimeDirectory, CONTROL_SOCKET), { force: true })
    })
  } finally {
    await localClients.close()
  }
  await clients.forget()
  await new DrainedFile(linuxFiles, runtimeDirectory, '').write(undefined)
  await removePinnedClients(linuxFiles, runtimeDirectory)
  await removeLists(linuxFiles, runtimeDirectory)
  await writeVerdicts(linuxFiles, runtimeDirectory, '', [])
  for (const address of await removeState(linuxFiles, runtimeDirectory)) {
    const why = `the daemon owned the floating IP ${address} when it died; it is down until a peer has moved it`
    log.warn({ event: 'handover', address }, why)
  }
  await new MemberIndexFile(linuxFiles, runtimeDirectory, '').remove()
  await removeRestartHistory(linuxFiles, runtimeDirectory)
  await forgetDatapath(linuxFiles, runtimeDirectory)
  await removeHalfWritten(runtimeDirectory).catch(() => undefined)
  return wasLeft
}

/**
 * Removes a dead daemon's steering filters and suppresses TCP RSTs for a minute. All other host changes remain. Returns
 * and throws like `undoStoppedHost`.
 */
export async function openStoppedHost(runtimeDirectory: string, log: HostLog): Promise<boolean> {
  return whenFree(runtimeDirectory, log, 0, (host) => host.repair())
}

/**
 * Makes sure that nftables has the access lists, before a stop removes the datapath that enforces them. Does nothing
 * outside the daemon's network namespace.
 * @throws NodeError E_LISTS_NOT_HELD
 */
export async function secureAccessLists(runtimeDirectory: string): Promise<void> {
  if (isOwnJournal(join(runtimeDirectory, JOURNAL)) !== true) return
  const refusal = (why: string) =>
    new NodeError('E_LISTS_NOT_HELD', `the access lists would not hold without the datapath: ${why}`)
  const isHeld = await restoreAccessTable(runtimeDirectory).catch((error: unknown) => {
    throw refusal(sentenceOf(error))
  })
  if (!isHeld) throw refusal(`they could not be saved in ${runtimeDirectory}`)
}

function clientResets(runtimeDirectory: string, log: HostLog, localClients: LocalClientTable): ClientResets {
  const host = { files: linuxFiles, bootId: readBootId(), end: linuxSockets.end, isHostEnding: isHostShuttingDown }
  return new ClientResets({ ...host, localClients, runtimeDirectory, log })
}

async function whenFree(
  runtimeDirectory: string,
  log: HostLog,
  busyMs: number,
  act: (host: HostSetup) => Promise<void>,
): Promise<boolean> {
  const deadlineMs = performance.now() + busyMs
  for (;;) {
    if (!existsSync(join(runtimeDirectory, JOURNAL))) return false
    refuseForeign(join(runtimeDirectory, JOURNAL))
    try {
      await act(createHostSetup({ runtimeDirectory, device: DEVICE_USUAL, log }))
      return true
    } catch (error) {
      if (!BUSY.includes(errnoOf(error)) || performance.now() >= deadlineMs) throw error
      await sleep(BUSY_POLL_MS)
    }
  }
}

/**
 * Throws if the host change journal belongs to another network namespace. Otherwise the cleanup would discard the
 * journal as invalid, and the record of that namespace's changes would be lost.
 */
function refuseForeign(journal: string): void {
  // The next reader reports a missing or unreadable journal.
  if (isOwnJournal(journal) !== false) return
  throw new NodeError('E_JOURNAL', `${journal} belongs to another network namespace`, {
    remedy: 'run the command in the network namespace of the daemon (ip netns exec)',
  })
}

/** Whether the journal belongs to this network namespace. Undefined if it is missing or unreadable. */
function isOwnJournal(journal: string): boolean | undefined {
  try {
    const { namespace } = JSON.parse(readStored(journal, JOURNAL_BYTES_MAX).toString()) as { namespace?: unknown }
    return namespace === readlinkSync('/proc/self/ns/net')
  } catch {
    return undefined
  }
}
