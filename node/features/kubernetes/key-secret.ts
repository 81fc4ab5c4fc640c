/**
 * Gets the cluster key from its Secret, and keeps a copy in `clusterKeyFile` for starts without the API server. The
 * Secret is installed empty and the first daemon fills it, so no rendering of the chart can replace the key. If a
 * deployment tool empties or re-creates the Secret, the running daemons put the key back.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import type { IDaemonSet } from 'kubernetes-models/apps/v1'
import type { ISecret } from 'kubernetes-models/v1'
import { parseClusterKey, generateClusterKey } from '../../../gossip/links/cluster-key.ts'
import { exists, readFile, withoutBlocking } from '../../../system/files/reads.ts'
import { replaceFileAtomic } from '../../host/files/atomic-file.ts'
import { failureText, hasStatus, type ApiClient } from './client.ts'
import { Reflector } from './reflector.ts'

const DATA_KEY = 'cluster.key'
const RETRY_MS = 2_000

/**
 * @returns whether the file has changed
 * @throws if the Secret cannot be read or filled, or holds an invalid key; the file is then unchanged
 */
export async function syncClusterKey(client: ApiClient, name: string, file: string): Promise<boolean> {
  const path = `/api/v1/namespaces/${client.namespace}/secrets/${name}`
  const local = await withoutBlocking(() => (exists(file) ? readFile(file, Infinity).bytes?.toString() : undefined))
  let secret = await client.request<ISecret>('GET', path)
  if (!secret.data?.[DATA_KEY]) {
    // If the Secret has been recreated, the running daemons still use the previous key.
    const proposed = local !== undefined && isClusterKey(local) ? local : await firstKey(client, name)
    const data = { ...secret.data, [DATA_KEY]: Buffer.from(proposed).toString('base64') }
    secret = await client.request<ISecret>('PUT', path, { ...secret, data }).catch((error: unknown) => {
      if (hasStatus(error, 409)) return client.request<ISecret>('GET', path)
      throw error
    })
  }
  const key = Buffer.from(secret.data?.[DATA_KEY] ?? '', 'base64').toString()
  parseClusterKey(key)
  if (key === local) return false
  await replaceFileAtomic(file, key, 0o600, { directoryMode: 0o700 })
  return true
}

/**
 * Refills the Secret from the key file whenever it is empty, until the client is closed. Never rejects.
 * @param failed called with the reason after a failure, and with undefined after a success
 */
export async function keepClusterKey(
  client: ApiClient,
  name: string,
  file: string,
  failed: (reason: string | undefined) => void,
): Promise<void> {
  const report = (reason: string | undefined) =>
    failed(reason && `cannot keep the cluster key in Secret ${name}: ${reason}`)
  const refill = async (): Promise<void> => {
    while (empty.items.size > 0 && !client.closed.aborted) {
      try {
        await syncClusterKey(client, name, file)
        return report(undefined)
      } catch (error) {
        report(failureText(error))
        await sleep(RETRY_MS, undefined, { ref: false })
      }
    }
  }
  let refilling = Promise.resolve()
  const empty: Reflector<ISecret, string> = new Reflector({
    client,
    path: `/api/v1/namespaces/${client.namespace}/secrets`,
    selectors: { fieldSelector: `metadata.name=${name}` },
    reduce: ({ metadata, data }: ISecret) => (data?.[DATA_KEY] ? undefined : metadata!.resourceVersion),
    changed: () => void (refilling = refilling.then(refill)),
    failed: report,
  })
  await empty.run()
}

/** @throws if daemons are running, because a new key would split the cluster */
async function firstKey(client: ApiClient, name: string): Promise<string> {
  const path = `/apis/apps/v1/namespaces/${client.namespace}/daemonsets/${name}`
  const daemonSet = await client.request<IDaemonSet>('GET', path).catch((error: unknown) => {
    if (!hasStatus(error, 404)) throw error
  })
  if (daemonSet?.status?.numberReady) throw new Error('it is empty; waiting for a running daemon to restore the key')
  return generateClusterKey()
}

function isClusterKey(text: string): boolean {
  try {
    parseClusterKey(text)
    return true
  } catch {
    return false
  }
}
