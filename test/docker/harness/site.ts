/**
 * A lab with a Docker engine on each host. Daemons start only on request, so that containers can start first.
 *
 *     const site = await DockerSite.up({ network: 'provider' })
 *     await site.each((engine) => composeUp(engine, { web: server() }))
 *     await site.startDaemons()
 */
import { copyFileSync, mkdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { stringify } from 'yaml'
import { runOk } from '../../../lab/command.ts'
import type { Lab } from '../../../lab/lab.ts'
import { labUp, type LabUpOptions } from '../../../lab/up.ts'
import { controlPost } from '../../../node/interfaces/api/control-client.ts'
import { untilEligible, writeConfig } from '../../integration/hosts.ts'
import { uniqueName } from '../../lab/labs.ts'
import { DOCKER, Engine } from './engine.ts'

/** Runs server.c, and also has BusyBox's `sh`, `sleep`, `test` and `wget`. Every engine has this image. */
export const SERVER_IMAGE = 'localhost/server'

type Sections = Readonly<Record<string, unknown>>

export interface SiteOptions extends LabUpOptions {
  daemonJson?: object
}

export class DockerSite {
  readonly lab: Lab
  readonly #engines: Engine[]

  private constructor(lab: Lab) {
    this.lab = lab
    this.#engines = lab.hosts.map(({ name }) => new Engine(lab, name))
  }

  /** By default, the site has two hosts in floating-VIP mode. The caller must call `down`. */
  static async up({ daemonJson = {}, ...options }: SiteOptions = {}): Promise<DockerSite> {
    DOCKER.fetch()
    const defaults = { name: uniqueName(), segments: 1, hostsPerSegment: 2, servers: false }
    const site = new DockerSite(await labUp({ ...defaults, ...options, daemons: false }))
    try {
      await site.each((engine) => engine.boot(daemonJson))
      await buildServer(site.#serverFiles)
      await site.each((engine) => site.importServer(engine, SERVER_IMAGE))
      return site
    } catch (error) {
      await site.down()
      throw error
    }
  }

  get #serverFiles(): string {
    return join(this.#engines[0]!.scratch, 'server')
  }

  engine(host: string): Engine {
    return this.#engines[this.lab.hosts.indexOf(this.lab.host(host))]!
  }

  /** Runs an action on all engines in parallel. */
  each<T>(action: (engine: Engine) => Promise<T>): Promise<T[]> {
    return Promise.all(this.#engines.map(action))
  }

  /** Imports the server as an image whose responses name the host. @param changes Dockerfile instructions */
  async importServer(engine: Engine, image: string, ...changes: string[]): Promise<void> {
    const flags = ['CMD ["server"]', `ENV PATH=/bin NAME=${engine.host}`, ...changes].map((line) => `-c '${line}'`)
    await engine.sh(`tar -cC '${this.#serverFiles}' . | docker import ${flags.join(' ')} - ${image}`)
  }

  /** Writes every host's configuration, of which `changed` replaces some sections. */
  configure(changed: Sections = {}): void {
    for (const { host, socket } of this.#engines) {
      const sections = { ...this.lab.spec.overrides[host], ...changed, docker: { socket } }
      writeConfig(this.lab, host, this.lab.paths(host).config, sections)
    }
  }

  /** Configures and starts the daemons, and waits until all nodes are eligible. */
  async startDaemons(changed: Sections = {}): Promise<void> {
    this.configure(changed)
    await this.each(({ host }) => this.lab.startDaemon(host))
    await untilEligible(this.lab)
  }

  async reload(changed: Sections): Promise<void> {
    this.configure(changed)
    await this.each(({ host }) => controlPost(this.lab.paths(host).socket, '/v1/reload', {}, 120_000))
  }

  /** Creates a Swarm with h1 as its manager. Without IPVS in the kernel, only ports with `mode: host` work. */
  async startSwarm(): Promise<void> {
    const [manager, ...workers] = this.lab.hosts
    const token = await this.engine('h1').sh(
      `docker swarm init --advertise-addr ${manager!.address} >&2; docker swarm join-token -q worker`,
    )
    for (const { name, address } of workers)
      await this.engine(name).sh(`docker swarm join --advertise-addr ${address} --token ${token} ${manager!.address}`)
  }

  async down(): Promise<void> {
    await this.each((engine) => engine.remove())
    await this.lab.down()
  }
}

/** A Compose service that runs server.c. Its /control is `control` in the engine's directory. */
export function server(changed: Sections = {}): Sections {
  return { image: SERVER_IMAGE, ports: ['80:80'], volumes: ['./control:/control'], ...changed }
}

/** Writes compose.yaml, and starts its services. @param more further top-level keys, such as `networks` */
export async function composeUp(engine: Engine, services: Sections, more: Sections = {}): Promise<void> {
  engine.write('compose.yaml', stringify({ services, ...more }, { version: '1.1' }))
  await engine.sh('docker compose up --wait --remove-orphans')
}

async function buildServer(root: string): Promise<void> {
  const bin = join(root, 'bin')
  mkdirSync(bin, { recursive: true })
  copyFileSync(join(DOCKER.root, 'usr/bin/busybox'), join(bin, 'busybox'))
  for (const name of ['sh', 'sleep', 'test', 'wget']) symlinkSync('busybox', join(bin, name))
  const source = join(import.meta.dirname, 'server.c')
  await runOk(['clang', '-static', '-Wall', '-Werror', source, '-o', join(bin, 'server')], { timeoutMs: 300_000 })
}
