/** Starts the API of an emulated cloud provider on an HTTP port in the current network namespace. */
import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { Account, type AccountOptions, type Emulator, type Fault, type FloatingIp } from './account.ts'
import { digitalOceanApi } from './digitalocean.ts'
import { hetznerApi } from './hetzner.ts'

const AWS_REGION = 'eu-central-1'

export interface CloudApiOptions extends AccountOptions {
  /** `aws` has Elastic IPs, and `aws-private-ip` has secondary private IPs. Both need moto (moto.ts). */
  provider: 'hetzner' | 'digitalocean' | 'aws' | 'aws-private-ip'
  /** IPv4 address to listen on. */
  host: string
}

export interface LoggedRequest {
  /** Arrival, as by `Date.now()`. */
  time: number
  method: string
  /** Without the query. For AWS, `/` and the action, such as `/AssociateAddress`. */
  path: string
  status: number
}

export interface CloudApi {
  /** The `floatingIps` keys that select this API. */
  readonly settings: { provider: 'hetzner' | 'digitalocean' | 'aws'; endpoint: string; region?: string }
  readonly keyFileText: string
  readonly requests: readonly LoggedRequest[]
  readonly blocked: Account['blocked']
  /** Returns the provider's id of a server. */
  idOf(server: string): string
  /** Returns the name of the server that the API lists for an address. */
  assignmentOf(address: string): string | undefined
  /** Changes an assignment as the operator would in the provider's console. Resolves when the address has moved. */
  reassign(address: string, server: string | undefined): Promise<void>
  setFault(fault: Fault | undefined): void
  close(): Promise<void>
}

export async function startCloudApi({ provider, host, ...options }: CloudApiOptions): Promise<CloudApi> {
  const account = new Account(options)
  const emulator = await openEmulator(provider, account)
  const requests: LoggedRequest[] = []
  const serve = async (request: IncomingMessage, response: ServerResponse): Promise<void> => {
    const { method = '', headers } = request
    const [time, url] = [Date.now(), new URL(request.url!, `http://${host}`)]
    const body = await text(request)
    const reply = await emulator.respond({ method, url, body, authorization: headers.authorization ?? '' })
    const path = url.pathname + (new URLSearchParams(body).get('Action') ?? '')
    requests.push({ time, method, path, status: reply.status })
    response.writeHead(reply.status, reply.headers).end(reply.body)
  }
  const server = createServer((request, response) => {
    serve(request, response).catch((error: unknown) => response.writeHead(500).end(String(error)))
  })
  // A timeout could close a connection just when a slow client reuses it.
  server.keepAliveTimeout = 0
  await once(server.listen(0, host), 'listening')
  const endpoint = `http://${host}:${(server.address() as AddressInfo).port}${emulator.basePath}`
  const find = (address: string): FloatingIp => account.ips.find((ip) => ip.address === address)!
  const isAws = provider === 'aws' || provider === 'aws-private-ip'
  return {
    settings: isAws ? { provider: 'aws', endpoint, region: AWS_REGION } : { provider, endpoint },
    keyFileText: emulator.keyFileText,
    requests,
    blocked: account.blocked,
    idOf: (name) => emulator.idOf(name),
    assignmentOf: (address) => find(address).server,
    reassign: (address, name) => emulator.reassign(find(address), name),
    setFault: (fault) => void (account.fault = fault),
    async close() {
      server.close()
      server.closeAllConnections()
      await emulator.close?.()
    },
  }
}

async function openEmulator(provider: CloudApiOptions['provider'], account: Account): Promise<Emulator> {
  if (provider === 'hetzner') return hetznerApi(account)
  if (provider === 'digitalocean') return digitalOceanApi(account)
  return await (await import('./aws.ts')).awsApi(account, AWS_REGION, provider === 'aws')
}
