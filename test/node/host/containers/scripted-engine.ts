/** The part of the Docker Engine API that DPR reads, on a Unix socket in a temporary directory. */
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'

export function inspection(Id: string, State: object = {}, Config: object = {}) {
  return {
    Id,
    Name: `/${Id}`,
    State: { Status: 'running', StartedAt: 'first', ...State },
    Config: { Labels: { app: 'web' }, Env: ['PASSWORD=secret'], ...Config },
  }
}

export function eventLine(ID: string, Action: string, more: object = {}): string {
  return `${JSON.stringify({ Type: 'container', Action, Actor: { ID, Attributes: { app: 'web', ...more } } })}\n`
}

/** @param podman the version of a Podman with the quirks of both 5.2 and 5.6 */
export async function scriptedEngine(version = '1.45', podman?: string) {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-engine-'))
  const engine = {
    socket: join(directory, 'engine.sock'),
    containers: [inspection('a')],
    requests: [] as string[],
    events: undefined as ServerResponse | undefined,
    /** Replaces all responses. */
    respond: undefined as ((response: ServerResponse) => unknown) | undefined,
  }
  const server = createServer(({ method, url }, response) => {
    engine.requests.push(`${method} ${decodeURIComponent(url!)}`)
    const [, prefix, kind, id] = url!.split(/[/?]/u)
    const found = engine.containers.find(({ Id }) => Id === id)
    const native = engine.containers.find(({ Id }) => url === `/v${podman?.split('-')[0]}/libpod/containers/${Id}/json`)
    if (podman !== undefined) response.setHeader('Libpod-Api-Version', podman)
    if (engine.respond) engine.respond(response)
    else if (native) response.end(JSON.stringify(native))
    else if (prefix === '_ping') response.setHeader('Api-Version', version).end('OK')
    else if (prefix !== `v${version}`) response.writeHead(400).end()
    else if (kind === 'events' && podman !== undefined) engine.events = response
    else if (kind === 'events') (engine.events = response).flushHeaders()
    else if (id !== 'json')
      response.writeHead(found ? 200 : 404).end(JSON.stringify(found)?.replace('stopping', 'running'))
    else response.end(JSON.stringify(engine.containers.map(({ Id, Config }) => ({ Id, Labels: Config.Labels }))))
  })
  await once(server.listen(engine.socket), 'listening')
  onTestFinished(() => {
    server.close().closeAllConnections()
    rmSync(directory, { recursive: true })
  })
  return engine
}
