/**
 * A node's part in a cluster key rotation. It takes each step only on the operator's signature, and saves it first.
 *
 *     [old] ── accept ──▶ [old, new] ── use ──▶ [new, old] ── retire ──▶ [new]
 *
 * The first key is the one in `clusterKeyFile`. Another rotation can replace an accepted key, but never one in use.
 */
import { randomUUID } from 'node:crypto'
import { clusterKeyText } from '../../../../gossip/links/cluster-key.ts'
import { createTurns } from '../../../../system/turns.ts'
import type { Condition } from '../../../base/conditions/condition.ts'
import type { Config } from '../../../base/config/keys.ts'
import { problemsOf } from '../../../base/errors.ts'
import type { Files } from '../../../host/files.ts'
import { digestOf, readClusterKeyFile, readClusterKeys } from '../../members/cluster-keys.ts'
import type { Cluster } from '../../members/cluster.ts'
import { readRotationFile, writeKeyState } from '../../members/key-state.ts'
import { verifyText } from '../operator-key.ts'
import {
  PROBLEM_CHARACTERS_MAX,
  readSignedStep,
  readStep,
  TOPIC_ROTATION,
  type RotationRequest,
  type RotationResponse,
  type Step,
} from './messages.ts'

/** Retired keys that are recognized if their file is restored. */
const RETIRED_MAX = 64

export interface ParticipantOptions {
  cluster: Pick<Cluster, 'membership' | 'keys' | 'setKeys'>
  files: Files
  config: () => Config
  note: (why: string) => void
}

export class RotationParticipant {
  readonly close: () => void
  readonly #options: ParticipantOptions
  #nonce = randomUUID()
  readonly #inTurn = createTurns()

  constructor(options: ParticipantOptions) {
    this.#options = options
    this.close = options.cluster.membership.onAsk(TOPIC_ROTATION, async (from, request) => {
      const result = await this.#inTurn(() => this.#handle(from, request)).catch((error: unknown) => ({
        problem: problemsOf(error)[0]!.message.slice(0, PROBLEM_CHARACTERS_MAX),
      }))
      const { secret, rotation = '' } = options.cluster.keys
      const state = { key: digestOf(secret), nonce: this.#nonce, pending: readSignedStep(rotation) }
      return Buffer.from(JSON.stringify({ ...state, operatorKeys: options.config().operatorKeys ?? [], ...result }))
    })
  }

  get conditions(): Condition[] {
    if (this.#options.cluster.keys.rotation === undefined) return []
    return [{ code: 'key-rotation-unfinished', text: 'a cluster key rotation is unfinished: the old key still works' }]
  }

  async #handle(from: string, request: RotationRequest): Promise<Partial<RotationResponse>> {
    const { cluster, config, files } = this.#options
    const keyFile = await files.load(() => this.#replaceableKeyFile())
    if (request.step === undefined) return {}
    const step = readStep(request.step.text)
    if (step === undefined || verifyText(request.step, 'rotation', config().operatorKeys) !== 'valid')
      throw new Error('the step is not signed by a trusted operator key')
    if (step.from !== from || step.to !== cluster.membership.id) throw new Error('the step is for other nodes')
    // The step is a replay, or a concurrent command was faster. The sender learns the current state.
    if (step.nonce !== this.#nonce) return {}
    if (step.action === 'share') return { secret: this.#secretOf(step.newKey) }
    await this.#take(step, request, keyFile).finally(() => (this.#nonce = randomUUID()))
    return {}
  }

  /** @throws the reason why this node cannot take part */
  #replaceableKeyFile(): string {
    const { cluster, files } = this.#options
    const config = this.#options.config()
    if (config.gossip.otherClusterKeyFiles.length > 0)
      throw new Error('gossip.otherClusterKeyFiles is set: finish the manual rotation first')
    const { fingerprints, isRetired } = readClusterKeys(files, config)
    if (!isRetired && !cluster.keys.fingerprints.includes(fingerprints[0]!))
      throw new Error(`the daemon does not use the key in ${config.clusterKeyFile}: restore the file, or reload`)
    return files.replaceable(config.clusterKeyFile)
  }

  async #take({ action, oldKey, newKey }: Step, { step, secret = '' }: RotationRequest, keyFile: string) {
    const { cluster, files, note } = this.#options
    const config = this.#options.config()
    const primary = digestOf(cluster.keys.secret)
    const pending = readStep(readSignedStep(cluster.keys.rotation ?? '')?.text ?? '')
    const { retired } = await files.load(() => readRotationFile(files, config.stateDirectory))
    const isInOrder =
      action === 'accept'
        ? pending?.newKey !== primary && digestOf(Buffer.from(secret, 'hex')) === newKey
        : pending?.oldKey === oldKey && pending.newKey === newKey
    if (!isInOrder || retired.includes(newKey) || primary !== (action === 'retire' ? newKey : oldKey))
      throw new Error(`the step "${action}" does not match the keys of this node`)

    const writeKey = async (digest: string): Promise<void> => {
      if (digestOf(await files.load(() => readClusterKeyFile(files, keyFile).secret)) === digest) return
      await files.replace(keyFile, clusterKeyText(Buffer.from(this.#secretOf(digest), 'hex')), 0o600)
    }
    const save = (during: string[], secrets: string[], ...retiring: string[]) =>
      writeKeyState(files, config.stateDirectory, 'key-rotation.json', {
        step: JSON.stringify(step),
        during,
        secrets,
        retired: [...retired, ...retiring].slice(-RETIRED_MAX),
      })
    if (action === 'use') {
      await save([oldKey, newKey], [this.#secretOf(newKey), this.#secretOf(oldKey)])
      await writeKey(newKey)
    } else {
      // Configuration management may have restored an earlier file.
      await writeKey(primary)
      const current = this.#secretOf(primary)
      await (action === 'accept' ? save([oldKey], [current, secret]) : save([], [current], oldKey))
    }
    await cluster.setKeys(await files.load(() => readClusterKeys(files, this.#options.config())))
    note(`cluster key rotation, step "${action}": the keys are now ${cluster.keys.fingerprints.join(', ')}`)
  }

  #secretOf(digest: string): string {
    const secret = this.#options.cluster.keys.secrets.find((one) => digestOf(one) === digest)
    if (secret === undefined) throw new Error('this node does not have the key')
    return Buffer.from(secret).toString('hex')
  }
}
