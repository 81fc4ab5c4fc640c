/**
 * Fills in `tunnels` and `privateAddress` where the file omits them. Both describe the network, and a wrong guess cuts
 * off a working cluster. A node that has served under 0.4.0 therefore keeps that release's value, until its file has
 * set the key once.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { ConfigFile } from '../../base/config/keys.ts'
import { defaultTunnels } from '../../base/config/tunnels.ts'
import type { Host } from '../../host/host.ts'
import { readStoredState, StoredState, type StateOptions } from '../maintenance/deploy/stored-state.ts'
import { MEMBERS_FILE } from '../members/members-file.ts'

const FILE = 'kept-defaults.json'
const KEYS = ['tunnels', 'privateAddress'] as const
const keptSchema = z.array(z.string())

export class HostDefaults {
  readonly #facts: Host['facts']
  readonly #stateDirectory: string
  /** The keys that keep the default of 0.4.0. */
  readonly #kept: string[]

  /** Create it before the daemon writes its member list, whose presence shows an upgrade. Changes nothing. */
  constructor({ files, facts }: Pick<Host, 'files' | 'facts'>, file: ConfigFile) {
    const { stateDirectory } = file
    const has = (name: string): boolean => files.exists(join(stateDirectory, name))
    const stored = readStoredState(FILE, keptSchema, { files, stateDirectory }).value ?? []
    const kept: readonly string[] = has(MEMBERS_FILE) && !has(FILE) ? KEYS : stored
    this.#kept = KEYS.filter((key) => kept.includes(key) && file[key] === undefined)
    this.#facts = facts
    this.#stateDirectory = stateDirectory
  }

  readonly fill = (file: ConfigFile): ConfigFile => ({
    ...file,
    tunnels: file.tunnels ?? this.#tunnels(file),
    privateAddress: file.privateAddress ?? this.#privateAddress(),
  })

  /** Call it under the daemon's lock. @returns a function that ends the retries of a failed write */
  save(options: Omit<StateOptions, 'stateDirectory'>): () => Promise<void> {
    const stored = new StoredState(FILE, keptSchema, { ...options, stateDirectory: this.#stateDirectory })
    if (stored.value?.join() !== this.#kept.join()) stored.save(this.#kept)
    return () => stored.close()
  }

  #tunnels(file: ConfigFile): 'ip' | 'udp' {
    // IPIP cannot have worked through NAT, and the chart of 0.4.0 has set `udp`.
    const mayHaveUsedIpip = (file.reachedAt ?? file.nodeAddress) === file.nodeAddress && file.kubernetes === undefined
    const isKept = this.#kept.includes('tunnels') && mayHaveUsedIpip
    return isKept || defaultTunnels(file) === 'ip' || this.#facts?.hasUdpTunnels() === false ? 'ip' : 'udp'
  }

  #privateAddress(): 'publish' | 'auto' | 'withhold' {
    if (this.#kept.includes('privateAddress')) return 'publish'
    return this.#facts?.isInNatCloud() === true ? 'withhold' : 'auto'
  }
}
