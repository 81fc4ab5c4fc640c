/**
 * Drives a cluster key rotation. It runs in the command, which has the operator key. Each round asks the confirmed nodes
 * for their state and derives the next step from that alone, so any command can resume the work of another.
 */
import { randomBytes, type KeyObject } from 'node:crypto'
import { NodeError } from '../../../base/errors.ts'
import { someOf } from '../../../base/format.ts'
import { digestOf, FINGERPRINT_DIGITS } from '../../members/cluster-keys.ts'
import { publicKeyOf, signText, verifyText } from '../operator-key.ts'
import { readStep } from './messages.ts'
import type { Relayed, RotationMember, RotationRequest, RotationResponse, Step } from './messages.ts'

/** A rotation takes five rounds. The others are for lost responses and concurrent commands. */
const ROUNDS_MAX = 24
/** A live node may be restarting, or replacing a connection that used the old key. */
const ATTEMPTS_MAX = 5
const RETRY_MS = 1_000
/** A quarter of the connections that the control socket accepts. */
const PARALLEL_MAX = 16

export interface RotationOptions {
  members: () => Promise<RotationMember[]>
  ask: (id: string, request: RotationRequest) => Promise<Relayed>
  sleep: (ms: number) => Promise<void>
  key: KeyObject
  /** The members that the operator has seen, and the ids of those that get the new key. */
  listed: readonly RotationMember[]
  confirmed: readonly string[]
  force: boolean
  dryRun: boolean
}

export interface RotationJson {
  dryRun: boolean
  /** Whether all confirmed nodes, or with `force` the reachable ones, have retired the old key. */
  retired: boolean
  /** Whether the old key is retired in favor of a key that an earlier command has created. */
  resumed: boolean
  /** Fingerprints. A dry run has a new key only if it finds an unfinished rotation. */
  oldKey: string
  newKey: string | null
  nodes: { name: string; id: string; state: Stage | 'away' | 'excluded' }[]
  /** The nodes that prevent the retirement: they are away, or have joined since the confirmation. */
  waitingFor: string[]
}

type Stage = 'ready' | 'accepted' | 'in-use' | 'rotated'
type Rotation = Pick<Step, 'oldKey' | 'newKey' | 'nodes'>
type Participant = RotationMember & RotationResponse & { step: Step | undefined }

export class RotationCoordinator {
  readonly #options: RotationOptions
  /** New keys by their hash. */
  readonly #secrets = new Map<string, string>()
  /** Hashes of the new keys that others may have. */
  readonly #exposed = new Set<string>()
  /** The confirmed nodes that respond, sorted by id. */
  #nodes: Participant[] = []
  #self!: Participant
  #generated: string | undefined
  #hasBegun = false

  constructor(options: RotationOptions) {
    this.#options = options
  }

  /** @throws NodeError E_OPERATOR_KEY, E_ROTATION_REFUSED or E_ROTATION_FAILED */
  async run(): Promise<RotationJson> {
    const { listed, confirmed, force, dryRun } = this.#options
    /** The rotation that fulfills the command. One whose key an excluded node may have is followed by another. */
    let goal: Rotation | undefined
    for (let round = 0; round < ROUNDS_MAX; round++) {
      const members = await this.#query()
      const found = this.#unfinished()
      if (found === undefined && goal !== undefined && this.#at(goal, 'rotated').length === this.#nodes.length) {
        const report = this.#report(goal, members)
        // A node that has failed during the last step may return with the old key.
        const waitingFor = report.nodes.flatMap(({ name, state }) => (state === 'away' && !force ? name : []))
        const retired = waitingFor.length === 0
        return { ...report, retired, resumed: retired && goal.newKey !== this.#generated, waitingFor }
      }
      const rotation = found ?? this.#generate()
      const foreign = this.#nodes.filter(({ key }) => key !== rotation.oldKey && key !== rotation.newKey)
      this.#failIfAny(foreign.map(({ name }) => `${name} uses another cluster key than this node`))
      const isInUse = this.#isInUse(rotation)
      // Once a key is in use, tokens contain it.
      const mayHaveSpread = isInUse && goal?.newKey !== rotation.newKey && listed.length > confirmed.length
      goal = this.#isPrivate(rotation) && !mayHaveSpread ? rotation : undefined

      const report = this.#report(rotation, members)
      if (dryRun) return { ...report, newKey: found === undefined ? null : report.newKey }
      const [ready, accepted] = [this.#at(rotation, 'ready'), this.#at(rotation, 'accepted')]
      // All nodes save a wider list of recipients, because any of them may resume the rotation.
      if (ready.length > 0) await this.#distribute(rotation, [...accepted, ...ready])
      else if (report.waitingFor.length > 0) return report
      // The node with the lowest id goes first, and so decides between concurrent rotations.
      else if (accepted.length > 0) await this.#send('use', rotation, isInUse ? accepted : accepted.slice(0, 1))
      else await this.#send('retire', rotation, this.#at(rotation, 'in-use'))
    }
    const states = this.#nodes.map(({ name, key }) => `${name} uses ${key.slice(0, FINGERPRINT_DIGITS)}`)
    throw new NodeError('E_ROTATION_FAILED', `the rotation makes no progress: ${someOf(states)}`)
  }

  /** Updates the nodes' states, and checks that all can take part. @returns all members */
  async #query(attempt = 1): Promise<RotationMember[]> {
    const { ask, sleep, confirmed, key } = this.#options
    const members = await this.#options.members()
    const asked = members.filter(({ id, isAway }) => !isAway && confirmed.includes(id))
    const all = await inBatches(asked, async (member) => ({ ...(await ask(member.id, {})), ...member }))
    const failed = all.filter((one) => 'failure' in one)
    if (failed.length > 0 && attempt < ATTEMPTS_MAX) return sleep(RETRY_MS).then(() => this.#query(attempt + 1))
    this.#nodes = all
      .flatMap((one) => ('failure' in one ? [] : { ...one, step: one.pending && readStep(one.pending.text) }))
      .toSorted((a, b) => (a.id < b.id ? -1 : 1))
    const signer = publicKeyOf(key)
    const distrusting = this.#nodes.flatMap(({ name, operatorKeys }) => (operatorKeys.includes(signer) ? [] : name))
    if (distrusting.length > 0) {
      const remedy = 'use another key, or add this one to operatorKeys there and reload'
      throw new NodeError('E_OPERATOR_KEY', `${signer} is not trusted by ${someOf(distrusting)}`, { remedy })
    }
    this.#failIfAny([
      ...this.#nodes.flatMap(({ name, problem }) => (problem === undefined ? [] : `${name}: ${problem}`)),
      ...failed.flatMap(({ name, self, failure }) => {
        if (failure === 'unsupported') return `${name} is still starting, or runs a version that is too old`
        return self ? 'this node does not respond' : []
      }),
    ])
    this.#self = this.#nodes.find(({ self }) => self)!
    return members
  }

  /** Returns the rotation to resume: one whose key is in use, or else the one with the lowest hash. */
  #unfinished(): Rotation | undefined {
    const { key } = this.#self
    const rotations = this.#nodes
      // A peer must not get a key of its own choice signed.
      .flatMap((node) =>
        node.step && (node.self || node.step.newKey === key || this.#isSigned(node)) ? node.step : [],
      )
      .filter(({ oldKey, newKey }) => oldKey === key || newKey === key)
      .toSorted((a, b) => (a.newKey < b.newKey ? -1 : 1))
    return rotations.find((one) => this.#isInUse(one)) ?? rotations.find((one) => this.#isPrivate(one))
  }

  #generate(): Rotation {
    const secret = randomBytes(32)
    this.#generated = digestOf(secret)
    this.#secrets.set(this.#generated, secret.toString('hex'))
    return { oldKey: this.#self.key, newKey: this.#generated, nodes: [] }
  }

  #isSigned({ pending }: Participant): boolean {
    return verifyText(pending!, 'rotation', this.#self.operatorKeys) === 'valid'
  }

  #isInUse({ newKey }: Rotation): boolean {
    return this.#nodes.some(({ key }) => key === newKey)
  }

  /** Whether only trusted operators and confirmed nodes may have the new key. */
  #isPrivate({ newKey }: Rotation): boolean {
    const confirmed = new Set(this.#options.confirmed)
    const holders = this.#nodes.filter(({ step }) => step?.newKey === newKey)
    if (holders.some((node) => !this.#isSigned(node) || node.step!.nodes.some((id) => !confirmed.has(id))))
      this.#exposed.add(newKey)
    return !this.#exposed.has(newKey)
  }

  #at(rotation: Rotation, stage: Stage): Participant[] {
    return this.#nodes.filter((node) => stageOf(node, rotation) === stage)
  }

  async #distribute(rotation: Rotation, recipients: readonly Participant[]): Promise<void> {
    const { newKey } = rotation
    for (const holder of this.#nodes.filter((node) => stageOf(node, rotation) !== 'ready')) {
      if (this.#secrets.has(newKey)) break
      const secret = (await this.#send('share', rotation, [holder]))[0]?.secret ?? ''
      if (digestOf(Buffer.from(secret, 'hex')) === newKey) this.#secrets.set(newKey, secret)
    }
    if (this.#secrets.has(newKey)) await this.#send('accept', rotation, recipients)
  }

  /** A step may be lost or outdated, which the next round finds out. */
  async #send(action: Step['action'], rotation: Rotation, recipients: readonly Participant[]) {
    const { ask, key, confirmed } = this.#options
    const { oldKey, newKey } = rotation
    const nodes = [...new Set([...rotation.nodes, ...confirmed])]
    const secret = action === 'accept' ? this.#secrets.get(newKey) : undefined
    this.#hasBegun = true
    const all = await inBatches(recipients, async ({ id, name, nonce }) => {
      const step: Step = { action, oldKey, newKey, nodes, from: this.#self.id, to: id, nonce }
      return { ...(await ask(id, { step: signText(key, 'rotation', JSON.stringify(step)), secret })), name }
    })
    const responses = all.flatMap((one) => ('failure' in one ? [] : one))
    this.#failIfAny(responses.flatMap(({ name, problem }) => (problem === undefined ? [] : `${name}: ${problem}`)))
    return responses
  }

  #failIfAny(problems: readonly string[]): void {
    if (problems.length === 0) return
    throw new NodeError(this.#hasBegun ? 'E_ROTATION_FAILED' : 'E_ROTATION_REFUSED', someOf(problems))
  }

  #report(rotation: Rotation, members: readonly RotationMember[]): RotationJson {
    const { listed, confirmed, force, dryRun } = this.#options
    const nodes = members.map(({ name, id, isAway }): RotationJson['nodes'][number] => {
      const node = this.#nodes.find((one) => one.id === id)
      if (node !== undefined) return { name, id, state: stageOf(node, rotation) }
      // An excluded node appears to be down once its peers have retired its key.
      const wasAway = listed.find((one) => one.id === id)?.isAway ?? isAway
      return { name, id, state: wasAway || confirmed.includes(id) ? 'away' : 'excluded' }
    })
    const missing = nodes.filter(({ id, state }) => state === 'away' || !listed.some((one) => one.id === id))
    return {
      dryRun,
      retired: false,
      resumed: false,
      oldKey: rotation.oldKey.slice(0, FINGERPRINT_DIGITS),
      newKey: rotation.newKey.slice(0, FINGERPRINT_DIGITS),
      nodes,
      waitingFor: force ? [] : missing.map(({ name }) => name),
    }
  }
}

function stageOf({ key, step }: Participant, { newKey }: Rotation): Stage {
  if (step?.newKey === newKey) return key === newKey ? 'in-use' : 'accepted'
  return key === newKey ? 'rotated' : 'ready'
}

async function inBatches<Item, Result>(items: readonly Item[], act: (item: Item) => Promise<Result>) {
  const results: Result[] = []
  for (let at = 0; at < items.length; at += PARALLEL_MAX)
    results.push(...(await Promise.all(items.slice(at, at + PARALLEL_MAX).map(act))))
  return results
}
