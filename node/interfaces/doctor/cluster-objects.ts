/** Lists a Kubernetes cluster's Services and Nodes once, with the service account of DPR's pod. */
import { readFileSync } from 'node:fs'
import { get as httpGet, type IncomingMessage } from 'node:http'
import { get as httpsGet } from 'node:https'
import { isIPv6 } from 'node:net'
import { json } from 'node:stream/consumers'
import type { KubernetesConfig } from '../../base/config/kubernetes-keys.ts'
import type { ClusterFacts } from './other-balancers.ts'

/** Objects per page of a list, which limits the size of one response. */
const PAGE_ITEMS = 200
const PAGE_TIMEOUT_MS = 10_000

/** @throws Error with the reason as its message */
export async function readClusterObjects(
  { server, credentialsDirectory }: KubernetesConfig,
  { KUBERNETES_SERVICE_HOST: host = '', KUBERNETES_SERVICE_PORT: port = '443' }: NodeJS.ProcessEnv,
): Promise<ClusterFacts> {
  if (server === undefined && host === '') throw new Error('KUBERNETES_SERVICE_HOST is not set')
  const base = server?.replace(/\/$/u, '') ?? `https://${isIPv6(host) ? `[${host}]` : host}:${port}`
  const isTls = base.startsWith('https:')
  const read = (name: string) => readFileSync(`${credentialsDirectory}/${name}`, 'utf8').trim()
  const access = { ...(isTls && { ca: read('ca.crt') }), headers: { authorization: `Bearer ${read('token')}` } }

  async function list<Item>(resource: string, next = ''): Promise<Item[]> {
    const url = `${base}/api/v1/${resource}?limit=${PAGE_ITEMS}&continue=${encodeURIComponent(next)}`
    const options = { ...access, agent: false, signal: AbortSignal.timeout(PAGE_TIMEOUT_MS) }
    const response = await new Promise<IncomingMessage>((resolve, reject) =>
      (isTls ? httpsGet : httpGet)(url, options, resolve).on('error', reject),
    )
    if (response.statusCode !== 200) {
      response.destroy()
      throw new Error(`${base} responded with status ${response.statusCode}`)
    }
    const { metadata, items } = (await json(response)) as { metadata: { continue?: string }; items: Item[] | null }
    return [...(items ?? []), ...(metadata.continue ? await list<Item>(resource, metadata.continue) : [])]
  }

  return { services: await list('services'), nodes: await list('nodes') }
}
