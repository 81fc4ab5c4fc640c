/**
 * An emulated cloud: the network (network.ts) and a provider's API (api/) for the hosts of a lab. The API runs in this
 * process. The hosts reach it by HTTPS at the router, with a certificate that only they trust.
 */
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { createServer, type Server } from 'node:tls'
import { runOk } from '../command.ts'
import { labDirectory } from '../files.ts'
import type { Lab } from '../lab.ts'
import { startCloudApi, type CloudApi } from './api/start.ts'
import { withinNamespace } from './namespace.ts'
import { CloudNetwork, type CloudNetworkOptions } from './network.ts'
import { API_ADDRESS, type LabDelivery } from './rules.ts'

/** The clouds that can be emulated: the configured provider, its API, and how a floating IP arrives. */
export const CLOUDS = {
  hetzner: { provider: 'hetzner', api: 'hetzner', delivery: 'routed' },
  digitalocean: { provider: 'digitalocean', api: 'digitalocean', delivery: 'anchor' },
  /** Droplets without an anchor IP, whose node IPs are in a VPC. */
  'digitalocean-custom-image': { provider: 'digitalocean', api: 'digitalocean', delivery: 'public-ip' },
  /** An Elastic IP on the primary private IP. */
  aws: { provider: 'aws', api: 'aws', delivery: 'node-ip' },
  /** An Elastic IP on a secondary private IP. */
  'aws-second-address': { provider: 'aws', api: 'aws', delivery: 'anchor' },
  /** A secondary private IP that moves. */
  'aws-private-ip': { provider: 'aws', api: 'aws-private-ip', delivery: 'routed' },
  /** hook-main.ts calls the Hetzner API. */
  hook: { provider: 'hook', api: 'hetzner', delivery: 'routed' },
} as const satisfies Record<string, { provider: string; api: string; delivery: LabDelivery }>
export type CloudName = keyof typeof CLOUDS

export interface CloudOptions extends Omit<CloudNetworkOptions, 'delivery'> {
  name: CloudName
}

export interface Cloud {
  readonly name: CloudName
  readonly network: CloudNetwork
  readonly api: CloudApi
  /** Variables that a daemon needs to trust the API, each as `NAME=VALUE`. */
  readonly environment: readonly string[]
  /** Returns a host's `floatingIps` section for these addresses. */
  settings(host: string, addresses: readonly string[]): CloudSettings
  /** Call it before the lab is removed. */
  close(): Promise<void>
}

export interface CloudSettings {
  provider: string
  addresses: readonly string[]
  anchors?: Record<string, string>
  keyFile?: string
  region?: string
  endpoint?: string
  hook?: string
}

const HTTPS_PORT = 443

/** @param lab needs `network: 'provider'` */
export async function startCloud(lab: Lab, { name, ...options }: CloudOptions): Promise<Cloud> {
  const { provider, delivery } = CLOUDS[name]
  const file = (base: string) => join(labDirectory(lab.name), base)
  const [keyFile, hook, certificate] = [file('provider.key'), file('provider-hook'), file('api.pem')]
  const network = await CloudNetwork.start(lab, { ...options, delivery })
  const tls = await selfSigned(certificate, file('api.key'))
  const api = await startCloudApi({
    provider: CLOUDS[name].api,
    host: '127.0.0.1',
    // The hosts' IPv6 addresses are left out, because they share a /64, which a provider would give to one server.
    servers: lab.hosts.map(({ name, address, mac }) => ({
      name,
      addresses: [address],
      mac,
      anchor: network.anchorOf(name),
    })),
    addresses: options.addresses,
    move: (address, server) => network.move(address, server),
  })
  const local = new URL(api.settings.endpoint)
  const endpoint = `https://${API_ADDRESS}${local.pathname.replace(/\/$/u, '')}`
  const gateway = await startGateway(lab, tls, Number(local.port))
  writeFileSync(keyFile, api.keyFileText, { mode: 0o600 })
  if (provider === 'hook') {
    const command = [
      process.execPath,
      '--disable-warning=ExperimentalWarning',
      join(import.meta.dirname, 'hook-main.ts'),
    ]
    const words = [...command, endpoint, keyFile].map((word) => `'${word}'`).join(' ')
    writeFileSync(hook, `#!/bin/sh\nNODE_EXTRA_CA_CERTS='${certificate}' exec ${words} "$@"\n`, { mode: 0o755 })
  }
  return {
    name,
    network,
    api,
    environment: [`NODE_EXTRA_CA_CERTS=${certificate}`],
    settings(host, addresses) {
      if (provider === 'hook') return { provider, addresses, hook }
      const anchor = network.anchorOf(host)
      const translated = addresses.filter((address) => !address.includes(':'))
      const anchors = anchor === undefined ? undefined : Object.fromEntries(translated.map((one) => [one, anchor]))
      const { region } = api.settings
      return { provider, addresses, keyFile, endpoint, ...(anchors && { anchors }), ...(region && { region }) }
    },
    async close() {
      gateway.close()
      await network.close()
      await api.close()
    },
  }
}

async function selfSigned(certificate: string, key: string): Promise<{ cert: Buffer; key: Buffer }> {
  const subject = ['-subj', '/CN=api', '-addext', `subjectAltName=IP:${API_ADDRESS}`]
  const newKey = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-keyout', key]
  await runOk(['openssl', 'req', '-x509', ...newKey, ...subject, '-out', certificate])
  return { cert: readFileSync(certificate), key: readFileSync(key) }
}

/** Terminates TLS in the router's namespace, and proxies each connection to the API on this process's loopback. */
async function startGateway(lab: Lab, tls: { cert: Buffer; key: Buffer }, apiPort: number): Promise<Server> {
  const server = createServer(tls, (socket) => {
    socket.unref()
    pipeline(socket, connect(apiPort, '127.0.0.1').unref(), socket, () => socket.destroy())
  })
  // Without a host name to look up, listen creates the socket before it returns.
  withinNamespace(lab.namespace('router'), () => server.listen(HTTPS_PORT))
  await once(server, 'listening')
  return server
}
