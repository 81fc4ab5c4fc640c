/**
 * Gets the cluster key from its Secret, and keeps a copy in `clusterKeyFile` for starts without the API server. The
 * Secret is installed empty and the first daemon fills it, so no rendering of the chart can replace the key.
 */
import { existsSync, readFileSync } from 'node:fs'
import { dirname } from 'node:path'
import type { ISecret } from 'kubernetes-models/v1'
import { parseClusterKey, generateClusterKey } from '../../gossip/links/cluster-key.ts'
import { writeFileAtomic } from '../files/atomic-file.ts'
import { makeDirectory } from '../files/directory.ts'
import { hasStatus, type ApiClient } from './client.ts'

const DATA_KEY = 'cluster.key'

/**
 * @returns whether the file has changed
 * @throws if the Secret cannot be read or filled, or holds an invalid key; the file is then unchanged
 */
export async function syncClusterKey(client: ApiClient, name: string, file: string): Promise<boolean> {
  const path = `/api/v1/namespaces/${client.namespace}/secrets/${name}`
  const local = existsSync(file) ? readFileSync(file, 'utf8') : undefined
  let secret = await client.request<ISecret>('GET', path)
  if (!secret.data?.[DATA_KEY]) {
    // If the Secret has been recreated, the running daemons still use the previous key.
    const proposed = local !== undefined && isClusterKey(local) ? local : generateClusterKey()
    const data = { ...secret.data, [DATA_KEY]: Buffer.from(proposed).toString('base64') }
    secret = await client.request<ISecret>('PUT', path, { ...secret, data }).catch((error: unknown) => {
      if (hasStatus(error, 409)) return client.request<ISecret>('GET', path)
      throw error
    })
  }
  const key = Buffer.from(secret.data?.[DATA_KEY] ?? '', 'base64').toString()
  parseClusterKey(key)
  if (key === local) return false
  makeDirectory(dirname(file), 0o700)
  writeFileAtomic(file, key, { mode: 0o600 })
  return true
}

function isClusterKey(text: string): boolean {
  try {
    parseClusterKey(text)
    return true
  } catch {
    return false
  }
}
