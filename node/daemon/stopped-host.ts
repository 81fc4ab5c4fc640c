/**
 * Cleans up a host whose daemon is gone, however that ended: what the daemon left is undone, or at least the steering opened,
 * without starting another one. The journal of host changes knows all of it, and its lock keeps a living daemon's host alone.
 */
import { existsSync, readlinkSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { HostLog } from '../../datapath/host/host-context.ts'
import { TranslationTable } from '../../datapath/delivery/translation-table.ts'
import { createHostSetup, type HostSetup } from '../../datapath/host/host-setup.ts'
import { readStored } from '../../datapath/linux/stored-file.ts'
import { SocketReader } from '../../datapath/linux/socket-reader.ts'
import { CONTROL_SOCKET } from '../api/control-client.ts'
import { forgetDatapath } from './datapath-file.ts'
import { openSockets, DrainedFile } from './drain.ts'
import { NodeError, errnoOf } from '../errors.ts'
import { removeHalfWritten } from '../files/atomic-file.ts'
import { acquireSingleInstance, isInstanceAlive } from './single-instance.ts'
import { ClientResets } from './leave.ts'
import { MemberIndexFile } from '../control/member-index.ts'

const JOURNAL = 'host.json'
const JOURNAL_BYTES_MAX = 16_777_216
/** Usual name of the device. It is only a name: filters are found by what the journal says. */
const DEVICE_USUAL = 'dpr0'
const BUSY_LOOK_MS = 100
/** Longest wait for an answer: a start asks its seeds and joins the cluster before it serves its control socket. */
const ANSWER_MS_MAX = 30_000
/** Errors while a daemon lives, or another command undoes. */
const BUSY: readonly (string | undefined)[] = ['E_HOST_BUSY', 'E_ALREADY_RUNNING']

/**
 * Returns what the daemon of this host answers; undefined if none lives. One that starts has no control socket yet, and one
 * that ends has none any more: neither of them is gone.
 * @param ask throws E_SOCKET_UNREACHABLE where nobody answers
 * @throws what `ask` throws, if a daemon lives and does not answer in time
 */
export async function answerUnlessGone<T>(
  ask: () => Promise<T>,
  isAlive: () => Promise<boolean> = isInstanceAlive,
  patienceMs = ANSWER_MS_MAX,
): Promise<T | undefined> {
  const deadlineMs = performance.now() + patienceMs
  for (;;) {
    // This is looked at first: a daemon that ends between the two looks is gone, one that starts is seen by the undoing.
    const alive = await isAlive()
    try {
      return await ask()
    } catch (error) {
      if (errnoOf(error) !== 'E_SOCKET_UNREACHABLE') throw error
      if (!alive) return undefined
      if (performance.now() >= deadlineMs) throw error
    }
    await sleep(BUSY_LOOK_MS)
  }
}

/**
 * Waits for connections of this host's servers that a stop would cut, as the daemon would: the kernel goes on with them. Ends
 * early when a daemon is there again.
 * @param drainMs undefined: as long as the last daemon would have waited
 * @returns how many connections are left
 */
export async function waitForConnections(
  runtimeDirectory: string,
  log: HostLog,
  drainMs: number | undefined,
  onLook: (left: number) => void,
): Promise<number> {
  const ending = await new ClientResets({ runtimeDirectory, log }).ending()
  if (ending === undefined) return 0
  const translations = TranslationTable.attached()
  const sockets = new SocketReader({ translations })
  const endMs = performance.now() + (drainMs ?? ending.drainMs)
  try {
    for (;;) {
      const left = openSockets(await sockets.list(ending.scope))
      if (left > 0) onLook(left)
      if (left === 0 || performance.now() >= endMs || (await isInstanceAlive())) return left
      await sleep(BUSY_LOOK_MS)
    }
  } finally {
    sockets.close()
    translations?.close()
  }
}

/**
 * Leaves the host as it was found before the daemon came, and forgets that it was told to drain; clients whose connections
 * end with that are told. Nothing left is no error. No daemon can start meanwhile.
 * @param busyMs how long to wait for a daemon that is just ending
 * @returns whether there was anything to do
 * @throws NodeError E_ALREADY_RUNNING, DatapathError E_HOST_BUSY while a daemon lives; what else cannot be undone
 */
export async function undoStoppedHost(runtimeDirectory: string, log: HostLog, busyMs = 0): Promise<boolean> {
  const clients = new ClientResets({ runtimeDirectory, log })
  const wasLeft = await whenFree(runtimeDirectory, log, busyMs, async (host) => {
    const lock = await acquireSingleInstance()
    try {
      await clients.send()
      await host.undo()
      rmSync(join(runtimeDirectory, CONTROL_SOCKET), { force: true })
    } finally {
      await lock.release()
    }
  })
  await clients.forget()
  new DrainedFile(runtimeDirectory, '').write(undefined)
  await new MemberIndexFile(runtimeDirectory, '').remove()
  forgetDatapath(runtimeDirectory)
  await removeHalfWritten(runtimeDirectory).catch(() => undefined)
  return wasLeft
}

/**
 * Takes the steering filters of a dead daemon off, with resets held back for a minute; all else stays. Returns and throws as
 * `undoStoppedHost`.
 */
export async function openStoppedHost(runtimeDirectory: string, log: HostLog): Promise<boolean> {
  return whenFree(runtimeDirectory, log, 0, (host) => host.repair())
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
      await sleep(BUSY_LOOK_MS)
    }
  }
}

/** Refuses the journal of another network namespace: it is void here, and would be thrown away, with all that it knows. */
function refuseForeign(journal: string): void {
  let namespace: unknown
  try {
    ;({ namespace } = JSON.parse(readStored(journal, JOURNAL_BYTES_MAX).toString()) as { namespace?: unknown })
  } catch {
    return // no journal, or gone meanwhile: whoever reads it next says so
  }
  if (namespace === readlinkSync('/proc/self/ns/net')) return
  throw new NodeError('E_JOURNAL', `${journal} speaks of another network namespace`, {
    remedy: 'run the command in the network namespace of the daemon (ip netns exec)',
  })
}
