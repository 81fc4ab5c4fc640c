/**
 * Elects the daemon that writes Service statuses, with a Lease. Clocks need not agree: a Lease has expired when a node
 * has seen no change of it for its duration. Traffic does not depend on the election.
 */
import type { ILease } from 'kubernetes-models/coordination.k8s.io/v1'
import { hasStatus, type ApiClient } from './client.ts'
import type { Reflector } from './reflector.ts'

const DURATION_MS = 15_000
/** The holder stops writing this long after its last renewal, well before another node takes over. */
const VALID_MS = 10_000
const RENEW_MS = 3_000

export interface ElectionOptions {
  client: ApiClient
  /** Path of the Lease, and its local copy. */
  path: string
  lease: Pick<Reflector<ILease, ILease>, 'items' | 'isSynced' | 'noteWritten'>
  /** Returns the owner references for a new Lease; undefined if DPR is being uninstalled. */
  owners?: () => object[] | undefined
  identity: string
  nowMs: () => number
}

export class Election {
  readonly #options: ElectionOptions
  #seen: { lease: ILease | undefined; sinceMs: number } = { lease: undefined, sinceMs: 0 }
  #renewedMs = -Infinity

  constructor(options: ElectionOptions) {
    this.#options = options
  }

  get isLeader(): boolean {
    const { identity, nowMs } = this.#options
    return this.#lease?.spec?.holderIdentity === identity && nowMs() - this.#renewedMs < VALID_MS
  }

  get #lease(): ILease | undefined {
    return this.#options.lease.items.values().next().value
  }

  /** Creates, acquires or renews the Lease if that is due. @throws if the Lease cannot be written */
  async step(): Promise<void> {
    const { identity, nowMs } = this.#options
    const [lease, startedMs] = [this.#lease ?? this.#newLease(), nowMs()]
    if (lease !== this.#seen.lease) this.#seen = { lease, sinceMs: startedMs }
    const holder = lease?.spec?.holderIdentity
    const isDue =
      holder === identity
        ? startedMs - this.#renewedMs >= RENEW_MS
        : !holder || startedMs - this.#seen.sinceMs >= DURATION_MS
    if (lease !== undefined && isDue && (await this.#write(lease, identity))) this.#renewedMs = startedMs
  }

  /** Releases the Lease, so that another node takes over at once. */
  async resign(): Promise<void> {
    if (!this.isLeader) return
    this.#renewedMs = -Infinity
    await this.#write(this.#lease!, '')
  }

  /** Argo CD does not apply Leases. A PUT creates one, and unlike a POST, RBAC can limit it to one name. */
  #newLease(): ILease | undefined {
    const { path, lease, owners = () => [] } = this.#options
    const ownerReferences = lease.isSynced ? owners() : undefined
    return ownerReferences && ({ metadata: { name: path.split('/').at(-1), ownerReferences } } as ILease)
  }

  /** @returns false if another node has written first */
  async #write({ metadata }: ILease, holderIdentity: string): Promise<boolean> {
    const { client, path, lease } = this.#options
    // The API requires microseconds.
    const renewTime = new Date().toISOString().replace('Z', '000Z')
    const spec = { holderIdentity, leaseDurationSeconds: DURATION_MS / 1_000, renewTime }
    try {
      lease.noteWritten(await client.request<ILease>('PUT', path, { metadata, spec }))
      return true
    } catch (error) {
      // Without a resource version, an update of an existing Lease is invalid.
      if (hasStatus(error, 409) || (hasStatus(error, 422) && !metadata?.resourceVersion)) return false
      throw error
    }
  }
}
