/**
 * Keeps the state of the floating IPs for the next daemon. The host keeps serving during a restart, so the claims must
 * stay in the member record, and a restart must not permit another takeover.
 */
import { join } from 'node:path'
import { z } from 'zod'
import { isFloatingIps } from '../../../../gossip/members/floating-ip-fields.ts'
import type { FloatingIpsRecord } from '../../../../gossip/types.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { Files } from '../../../host/files.ts'
import { readJsonFile, writeJsonFile } from '../../../host/files/json-file.ts'
import type { SpentReads } from './read-budget.ts'
import { TAKEOVERS_MAX, type SavedTakeovers } from './takeover.ts'

const FILE = 'floating-ips.json'
const BYTES_MAX = 65_536
const fileSchema = z.object({
  version: z.literal(1),
  bootId: z.string(),
  provider: z.string(),
  spentReads: z.object({ requests: z.number(), atMs: z.number() }).optional(),
  record: z.custom<FloatingIpsRecord>(isFloatingIps),
  takeovers: z.record(
    z.string(),
    z.object({ takenFrom: z.array(z.string()).max(TAKEOVERS_MAX), hasSeenOwner: z.boolean() }),
  ),
})

export interface SavedState {
  record: FloatingIpsRecord
  spentReads?: SpentReads | undefined
  takeovers: Record<string, SavedTakeovers>
}

type Place = Pick<Config, 'runtimeDirectory' | 'floatingIps'>

/** Returns the state with which a daemon starts, for the configured addresses; undefined if there are none. */
export function initialState(
  files: Files,
  { runtimeDirectory, floatingIps }: Place,
  bootId: string,
): SavedState | undefined {
  if (floatingIps === undefined) return undefined
  const file = readJsonFile(files, join(runtimeDirectory, FILE), BYTES_MAX, fileSchema).value
  const saved = file?.bootId === bootId && file.provider === floatingIps.provider ? file : undefined
  const server = floatingIps.server ?? saved?.record.server
  const addresses = floatingIps.addresses.map((address) => ({
    epoch: 0,
    ...saved?.record.addresses.find((one) => one.address === address),
    address,
    isReady: false,
    isAssigned: false,
  }))
  const { takeovers = {}, spentReads } = saved ?? {}
  return { record: { ...(server !== undefined && { server }), addresses }, takeovers, spentReads }
}

/** @throws NodeError E_FILE_UNWRITABLE */
export function saveState(
  files: Files,
  { runtimeDirectory, floatingIps }: Place,
  bootId: string,
  state: SavedState,
): Promise<void> {
  return writeJsonFile(
    files,
    join(runtimeDirectory, FILE),
    { version: 1, bootId, provider: floatingIps?.provider, ...state },
    0o755,
  )
}

/** Removes the saved state. @returns the addresses that the node had claimed */
export async function removeState(files: Files, runtimeDirectory: string): Promise<string[]> {
  const path = join(runtimeDirectory, FILE)
  const { value } = await files.load(() => readJsonFile(files, path, BYTES_MAX, fileSchema))
  const { addresses = [] } = value?.record ?? {}
  await files.remove(path, { recursive: true })
  return addresses.filter(({ epoch }) => epoch > 0).map(({ address }) => address)
}

/** Remembers across reboots that this node has reached a peer, even if all peers have left since. */
export class JoinedFile {
  readonly #files: Files
  readonly #path: string
  #hasJoined: boolean

  constructor(files: Files, stateDirectory: string) {
    this.#files = files
    this.#path = join(stateDirectory, 'joined.json')
    this.#hasJoined = this.#files.exists(this.#path)
  }

  /** @returns whether this node has ever known a peer */
  see(hasPeer: boolean): boolean {
    if (this.#hasJoined || !hasPeer) return this.#hasJoined
    // The member file in the same directory reports a failure.
    writeJsonFile(this.#files, this.#path, { version: 1 }, 0o700).catch(() => undefined)
    return (this.#hasJoined = true)
  }
}
