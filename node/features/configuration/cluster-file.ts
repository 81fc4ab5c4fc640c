/**
 * `cluster.json` in the state directory: what this node knows about its own past in the cluster. No member can supply or
 * change these facts. Releases up to 0.4.0 do not write the file, so its first content is derived from their files.
 */
import { join } from 'node:path'
import { z } from 'zod'
import type { Files } from '../../host/files.ts'
import { readStoredState, StoredState, type StateOptions } from '../maintenance/deploy/stored-state.ts'
import { readHashKeyFile } from '../members/key-state.ts'
import { MEMBERS_FILE, readSavedKey } from '../members/members-file.ts'

const FILE = 'cluster.json'

const schema = z.object({
  /** Fingerprints of the cluster keys with which the node has last served. Empty if they are unknown. */
  clusterKeys: z.array(z.string()),
  hasServed: z.boolean(),
  /** Whether it has served with a release after 0.4.0. */
  isUpgraded: z.boolean().optional(),
  /** The boot in which it has last served. */
  bootId: z.string().optional(),
  /** `files` if the node has seen that the cluster has no document, and `document` if it has held one. */
  source: z.enum(['unknown', 'files', 'document']),
  /** Whether the node's document has access lists. */
  hasLists: z.boolean(),
})

export type ClusterFacts = z.output<typeof schema>

export function readClusterFacts(files: Files, stateDirectory: string): ClusterFacts {
  return readStoredState(FILE, schema, { files, stateDirectory }).value ?? derivedFacts(files, stateDirectory)
}

function derivedFacts(files: Files, stateDirectory: string): ClusterFacts {
  const hasServed = hasExisted(files, join(stateDirectory, MEMBERS_FILE))
  const hasDocument = hasServed && hasExisted(files, join(stateDirectory, 'document.json'))
  const key = readSavedKey(files, stateDirectory)
  return {
    clusterKeys: key === undefined ? [...readHashKeyFile(files, stateDirectory).clusterKeys] : [key],
    hasServed,
    source: hasDocument ? 'document' : 'unknown',
    hasLists: hasDocument && hasExisted(files, join(stateDirectory, 'access.json')),
  }
}

/** Whether a state file exists, or has been quarantined. */
function hasExisted(files: Files, path: string): boolean {
  return files.exists(path) || files.exists(`${path}.untrusted-1`)
}

export class ClusterFile {
  readonly #stored: StoredState<ClusterFacts>
  #facts: ClusterFacts

  /** Writes nothing. */
  constructor(options: StateOptions) {
    this.#stored = new StoredState(FILE, schema, options)
    this.#facts = this.#stored.value ?? derivedFacts(options.files, options.stateDirectory)
  }

  get facts(): ClusterFacts {
    return this.#facts
  }

  /** A failed write is retried in the background. */
  update(changes: Partial<ClusterFacts>): void {
    this.#facts = { ...this.#facts, ...changes }
    if (JSON.stringify(this.#facts) !== JSON.stringify(this.#stored.value)) this.#stored.save(this.#facts)
  }

  close(): Promise<void> {
    return this.#stored.close()
  }
}
