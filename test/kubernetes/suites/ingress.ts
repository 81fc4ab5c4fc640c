/** A real ingress proxy: Caddy terminates TLS in a pod on n1 and one on n2, and proxies to the application's ClusterIP. */
import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, onTestFinished, test } from 'vitest'
import { CADDY } from '../../../lab/conda-programs.ts'
import { buildImage } from '../harness/application-image.ts'
import { CLIENT } from '../harness/network.ts'
import { createDeployment, untilDeployed } from '../harness/pods.ts'
import { SERVICES } from '../harness/services.ts'
import type { Site } from '../harness/site.ts'

const IMAGE = 'localhost/caddy:1'
const NODES = ['n1', 'n2'] as const
/** A name in the cluster's certificate, which the proxy reuses. */
const SITE_NAME = 'kubernetes.default.svc'
/** Needs many full-sized packets in each direction. */
const LARGE = randomBytes(200_000).toString('hex')

const caddyfile = (upstream: string): string => `{
  admin off
  auto_https off
}
:80 {
  redir https://{host}{uri} 308
}
${SITE_NAME}:443 {
  tls /site/certificate /site/key
  header Ingress-Node {$NODE}
  header Ingress-Client {remote_host}
  respond /echo {http.request.body}
  reverse_proxy / ${upstream}
}
`

export function ingressTests(site: Site): void {
  async function fetchFrom(host: string, port: 80 | 443, path = '/', body?: string) {
    const options = {
      host,
      port,
      path,
      method: body === undefined ? 'GET' : 'POST',
      headers: { host: SITE_NAME },
      ca: readFileSync(site.cluster.credentials.certificate),
      agent: false,
      signal: AbortSignal.timeout(60_000),
    }
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      ;(port === 80 ? httpRequest : httpsRequest)(options, resolve).on('error', reject).end(body)
    })
    return { status: response.statusCode, headers: response.headers, body: await text(response) }
  }

  async function deployCaddy(): Promise<void> {
    const { api, cluster } = site
    const { spec } = await api<{ spec: { clusterIP: string } }>('POST', SERVICES, {
      metadata: { name: 'upstream' },
      spec: { selector: { app: 'web' }, ports: [{ port: 8080 }] },
    })
    const stringData = {
      Caddyfile: caddyfile(`${spec.clusterIP}:8080`),
      certificate: readFileSync(cluster.credentials.certificate, 'utf8'),
      key: readFileSync(cluster.credentials.key, 'utf8'),
    }
    await api('POST', '/api/v1/namespaces/default/secrets', { metadata: { name: 'caddy' }, stringData })
    await cluster.importImage(await buildImage(join(cluster.directory, 'caddy'), IMAGE, CADDY.path), NODES)
    const container = {
      image: IMAGE,
      args: ['run', '--config', '/site/Caddyfile'],
      volumeMounts: [{ name: 'site', mountPath: '/site' }],
      startupProbe: { tcpSocket: { port: 443 }, periodSeconds: 1, failureThreshold: 600 },
    }
    const volumes = [{ name: 'site', secret: { secretName: 'caddy' } }]
    for (const node of NODES)
      await createDeployment(api, `caddy-${node}`, { app: 'caddy', node, replicas: 1, container, volumes })
    onTestFinished(async () => {
      await cluster.kubectl(
        'delete',
        'service/upstream',
        'secret/caddy',
        ...NODES.map((node) => `deployment/caddy-${node}`),
      )
    })
    await untilDeployed(api)
  }

  test('Caddy serves ports 80 and 443 from both of its nodes, and sees the client', async () => {
    await deployCaddy()
    const ports = [80, 443].map((port) => ({ name: `port-${port}`, port }))
    const spec = { selector: { app: 'caddy' }, ipFamilyPolicy: 'RequireDualStack', ports }
    const { addresses } = await site.services.serve({ spec })
    expect(addresses).toHaveLength(site.mode === 'node-ip' ? 6 : 2)
    for (const address of addresses) {
      expect(await fetchFrom(address, 80)).toMatchObject({
        status: 308,
        headers: { location: `https://${SITE_NAME}/` },
      })
      const [proxies, pods] = [new Set<unknown>(), new Set<string>()]
      for (let count = 0; count < 30; count++) {
        const { status, headers, body } = await fetchFrom(address, 443)
        expect([status, headers['ingress-client']]).toEqual([200, address.includes(':') ? CLIENT.ipv6 : CLIENT.ipv4])
        expect(body).toMatch(/^n\d web-/u)
        pods.add(body.split(' ')[1]!)
        if (count < 4) expect((await fetchFrom(address, 443, '/echo', LARGE)).body === LARGE, address).toBe(true)
        proxies.add(headers['ingress-node'])
      }
      expect([proxies, pods.size > 1], address).toEqual([new Set(NODES), true])
    }
  })
}
