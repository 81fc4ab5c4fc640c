/** Keeps this node's encryption stage (../../../state/encryption-stage.ts), and stores it across restarts and reboots. */
import { join } from 'node:path'
import { z } from 'zod'
import type { EncryptionStage } from '../../../../gossip/types.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import { encryptionOf, encryptsByDefault, type EncryptionKeys } from '../../../base/config/encryption.ts'
import type { Config } from '../../../base/config/keys.ts'
import type { RecordedEvent } from '../../../base/event-log.ts'
import { isBeforeSwitch, nextStage, switchObstacles, type StageInputs } from '../../../state/encryption-stage.ts'
import { StoredState, type StateOptions } from '../../maintenance/deploy/stored-state.ts'
import { MEMBERS_FILE } from '../../members/members-file.ts'
import { WIREGUARD_KEY_FILE } from './key-file.ts'

export interface EncryptionSwitchOptions extends Omit<StateOptions, 'stateDirectory'> {
  config: EncryptionKeys & Pick<Config, 'stateDirectory' | 'wireguard'>
  note: (event: RecordedEvent) => void
}

export class EncryptionSwitch {
  readonly #options: EncryptionSwitchOptions
  /** Whether the node has last run with encryption. */
  readonly #stored: StoredState<boolean>
  #stage: EncryptionStage

  /** Create it before the WireGuard key, whose absence shows that the node has never encrypted. */
  constructor(options: EncryptionSwitchOptions) {
    const { stateDirectory } = options.config
    this.#options = options
    this.#stored = new StoredState('encryption.json', z.boolean(), { ...options, stateDirectory })
    this.#stage = this.#firstStage()
    if (this.#stage !== 'off' || this.#stored.value !== undefined) this.#save()
  }

  get stage(): EncryptionStage {
    return this.#stage
  }

  /** Moves to the next stage if it is due. The stage is stored before the caller advertises it. */
  follow(inputs: StageInputs): EncryptionStage {
    const before = this.#stage
    this.#stage = nextStage(before, inputs)
    if (this.#stage === before) return before
    this.#save()
    if (isBeforeSwitch(before) === isBeforeSwitch(this.#stage)) return this.#stage
    const why =
      this.#stage === 'on'
        ? 'WireGuard works between all nodes; traffic between nodes is encrypted from now on'
        : 'joined a cluster that does not encrypt yet'
    this.#options.note({ type: 'wireguard', why })
    return this.#stage
  }

  conditions(inputs: StageInputs): Condition[] {
    const obstacles = isBeforeSwitch(this.#stage) ? switchObstacles(inputs, this.#options.config.wireguard.port) : []
    if (obstacles.length === 0) return []
    const text = `this node forwards in cleartext until WireGuard works between all nodes; ${obstacles.join('; ')}`
    return [{ code: 'encryption-pending', text }]
  }

  close(): Promise<void> {
    return this.#stored.close()
  }

  #firstStage(): EncryptionStage {
    const { config, files } = this.#options
    if (!encryptsByDefault(config)) return encryptionOf(config) === 'none' ? 'off' : 'on'
    if (this.#stored.value !== undefined) return this.#stored.value ? 'on' : 'pending'
    // A node with a key may have lost the stored stage, so it asks its peers like a new one.
    const has = (file: string): boolean => files.exists(join(config.stateDirectory, file))
    return has(MEMBERS_FILE) && !has(WIREGUARD_KEY_FILE) ? 'pending' : 'new'
  }

  #save(): void {
    const isOn = this.#stage === 'on'
    if (this.#stage !== 'new' && this.#stored.value !== isOn) this.#stored.save(isOn)
  }
}
