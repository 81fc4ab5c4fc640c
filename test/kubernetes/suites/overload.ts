/** The daemons reach the API server through a proxy, which can refuse watches as an overloaded API server does. */
import { readFileSync } from 'node:fs'
import type { ServerResponse } from 'node:http'
import { createServer, request } from 'node:https'
import { pipeline } from 'node:stream'
import { expect, test } from 'vitest'
import { eventually } from '../../patience.ts'
import { expectNodes, underLoad } from '../harness/client.ts'
import { listenOn } from '../harness/host-servers.ts'
import { ipv4Of, NODES } from '../harness/network.ts'
import { expectNoFailures, type Site } from '../harness/site.ts'
import { installFor } from './removal.ts'

const PORT = 6_444
const RETRY_AFTER_SECONDS = 8
/** The resources whose lists grow with the cluster. */
const LARGE = /^\S*?\/v1\/(services|endpointslices|nodes)\?/u

class Proxy {
  isOverloaded = false
  /** The times of refused watches, by daemon and resource. */
  readonly refusedMs = new Map<string, number[]>()
  readonly lists: string[] = []
  readonly #watches = new Set<ServerResponse>()

  async listen({ cluster }: Site): Promise<void> {
    const [cert, key] = [readFileSync(cluster.credentials.certificate), readFileSync(cluster.credentials.key)]
    const server = createServer({ cert, key }, (incoming, response) => {
      const { method, url: path = '', headers, socket } = incoming
      const resource = LARGE.exec(path)?.[1]
      const reflector = `${socket.remoteAddress} ${resource}`
      const isWatch = resource !== undefined && path.includes('watch=true')
      if (isWatch && this.isOverloaded) {
        this.refusedMs.set(reflector, [...(this.refusedMs.get(reflector) ?? []), performance.now()])
        response.writeHead(429, { 'retry-after': String(RETRY_AFTER_SECONDS) }).end('Too many requests')
        return
      }
      if (isWatch) this.#watches.add(response.on('close', () => this.#watches.delete(response)))
      else if (resource !== undefined) this.lists.push(reflector)
      const upstream = request({ host: ipv4Of('cp'), port: 6443, ca: cert, method, path, headers }, (answer) => {
        response.writeHead(answer.statusCode!, answer.headers).flushHeaders()
        pipeline(answer, response, () => undefined)
      })
      incoming.pipe(upstream.on('error', () => response.destroy()))
    })
    await listenOn(cluster, 'cp', PORT, server)
  }

  /** Also breaks the open watches. */
  overload(): void {
    this.isOverloaded = true
    for (const watch of this.#watches) watch.destroy()
  }
}

export function overloadTests(site: Site): void {
  test('the daemons wait as long as an overloaded API server asks, and do not list again', async () => {
    const { services } = site
    const proxy = new Proxy()
    await proxy.listen(site)
    await installFor(site, { config: { kubernetes: { server: `https://${ipv4Of('cp')}:${PORT}` } } })
    const entry = await services.serveVia('n3')
    const lists = [...proxy.lists]
    expect(new Set(lists).size).toBe(3 * NODES.length)

    const load = await underLoad(entry.requests, async () => {
      proxy.overload()
      const retried = () => [...proxy.refusedMs.values()].filter(({ length }) => length >= 2).length
      await eventually('watches that were refused twice', retried, (count) => count === 3 * NODES.length)
      const missed = await services.create()
      proxy.isOverloaded = false
      const { addresses, http } = await services.untilInForce(missed)
      await expectNodes({ address: addresses.at(-1)!, port: http }, ['n1', 'n2'])
    })
    expectNoFailures(site, 'overloaded API server', load)
    expect(proxy.lists).toEqual(lists)
    // A timer may fire a little early.
    const pausesMs = [...proxy.refusedMs.values()].map(([first, second]) => second! - first!)
    expect(Math.min(...pausesMs)).toBeGreaterThan(RETRY_AFTER_SECONDS * 1_000 - 100)
  })
}
