/**
 * Client for the zone's primary name server. Queries the address records of each name and updates those that differ.
 * Uses a single TCP connection, so that large RRsets fit and off-path attackers cannot spoof responses.
 *
 *     query each name and type ─▶ nothing differs: done
 *                              ╰▶ one update with all differences ─▶ query again to verify
 */
import { randomInt } from 'node:crypto'
import { connect, type Socket } from 'node:net'
import { NodeError, errnoOf } from '../errors.ts'
import {
  addressesIn,
  queryFor,
  readReply,
  sign,
  updateOf,
  type AddressSet,
  type DnsReply,
  type TsigKey,
} from './dns-messages.ts'

/** Timeout for the whole exchange, ms. After a timeout the update is retried later. */
const EXCHANGE_TIMEOUT_MS = 10_000
const LENGTH_BYTES = 2
/** Maximum size of a DNS message with its length prefix. Only one response is outstanding at a time. */
const BYTES_MAX = LENGTH_BYTES + 65_535

export interface ZoneAccess {
  /** IPv4 or IPv6 address of the name server. */
  address: string
  port: number
  /** Zone name. Like all names in this module, it is in lower case. */
  zone: string
  key: TsigKey
}

/** An RRset that differed on the server, with its previous addresses. */
export interface Replaced {
  set: AddressSet
  before: readonly string[]
}

/**
 * Updates the RRsets that differ on the server. Other names and record types are not touched.
 * @returns the RRsets that were replaced
 * @throws NodeError E_NAMES_SERVER
 */
export async function putAddresses(access: ZoneAccess, sets: readonly AddressSet[]): Promise<Replaced[]> {
  return withConnection(access, async (server) => {
    const different = await server.differing(sets)
    if (different.length === 0) return []
    await server.replace(different.map(({ set }) => set))
    const [still] = await server.differing(different.map(({ set }) => set))
    if (still === undefined) return different
    const { name, type } = still.set
    throw server.fault(
      `accepted an update of ${name} ${type} but still returns the old records`,
      "check the name server's log",
    )
  })
}

/**
 * Sends an empty update to check that the server accepts the key and has the zone.
 * @throws NodeError E_NAMES_SERVER
 */
export async function checkZone(access: ZoneAccess): Promise<void> {
  await withConnection(access, async (server) => {
    await server.replace([])
  })
}

async function withConnection<Result>(
  access: ZoneAccess,
  talk: (server: DnsConnection) => Promise<Result>,
): Promise<Result> {
  const server = new DnsConnection(access)
  try {
    return await talk(server)
  } finally {
    server.close()
  }
}

class DnsConnection {
  readonly #access: ZoneAccess
  readonly #socket: Socket
  readonly #timer: NodeJS.Timeout
  /** Received bytes that have not been consumed yet. */
  #bytes: Buffer = Buffer.alloc(0)
  #failure: NodeError | undefined
  /** Wakes the reader when data arrives or the connection fails. */
  #wake: () => void = () => undefined

  constructor(access: ZoneAccess) {
    this.#access = access
    this.#socket = connect({ host: access.address, port: access.port, noDelay: true })
    this.#timer = setTimeout(
      () => this.#fail(`did not respond within ${EXCHANGE_TIMEOUT_MS / 1_000} s`),
      EXCHANGE_TIMEOUT_MS,
    )
    this.#socket.on('data', (bytes: Buffer) => {
      if (this.#bytes.length + bytes.length > BYTES_MAX) {
        this.#fail('sent more data than a DNS response can contain')
        this.#socket.destroy()
        return
      }
      this.#bytes = Buffer.concat([this.#bytes, bytes])
      this.#wake()
    })
    this.#socket.on('error', (error) => this.#fail(`cannot be reached (${errnoOf(error) ?? error.message})`))
    this.#socket.on('close', () => this.#fail('closed the connection without a response'))
  }

  close(): void {
    clearTimeout(this.#timer)
    this.#socket.destroy()
  }

  fault(what: string, remedy?: string): NodeError {
    const { address, port } = this.#access
    const host = address.includes(':') ? `[${address}]` : address
    return new NodeError('E_NAMES_SERVER', `the name server ${host}:${port} ${what}`, { remedy })
  }

  /** Returns the RRsets whose addresses or TTL differ on the server. */
  async differing(sets: readonly AddressSet[]): Promise<Replaced[]> {
    const different: Replaced[] = []
    for (const set of sets) {
      const reply = await this.#ask((id) => queryFor(id, set.name, set.type))
      if (reply.code !== 'NOERROR' && reply.code !== 'NXDOMAIN') throw this.#replyError(reply, 'a query')
      const found = addressesIn(reply, set.name, set.type)
      if (found === 'alias') {
        throw this.fault(
          `has a CNAME record for ${set.name}, which cannot coexist with A or AAAA records`,
          'remove the CNAME',
        )
      }
      if (!reply.isAuthoritative) {
        throw this.fault(
          `is not authoritative for zone ${this.#access.zone}`,
          "set names.server to the zone's primary name server",
        )
      }
      const isSame = found.ttlSeconds === set.ttlSeconds && sameAddresses(found.addresses, set.addresses)
      if (!isSame) different.push({ set, before: found.addresses })
    }
    return different
  }

  async replace(sets: readonly AddressSet[]): Promise<void> {
    const reply = await this.#ask((id) => updateOf(id, this.#access.zone, sets))
    if (reply.code !== 'NOERROR') throw this.#replyError(reply, 'an update')
    if (reply.signature !== 'right') throw this.fault('answered an update without a valid TSIG signature')
  }

  #replyError({ code, signature }: DnsReply, what: string): NodeError {
    const { key, zone } = this.#access
    switch (signature) {
      case 'bad-key':
        return this.fault(
          `does not know the TSIG key ${key.name}`,
          'add the key in names.keyFile to the name server under this name',
        )
      case 'bad-signature':
        return this.fault(
          `has a different secret for the TSIG key ${key.name}`,
          'configure the name server with the key in names.keyFile',
        )
      case 'bad-time':
        return this.fault("has a clock that differs from this host's by more than 5 minutes", 'synchronize both clocks')
      case 'right':
      case 'none':
      case 'wrong':
        break
    }
    const isForeign = code === 'NOTAUTH' || code === 'NOTZONE'
    if (isForeign) {
      const what = `is not authoritative for zone ${zone}, or does not allow the key ${key.name} to update it (${code})`
      return this.fault(
        what,
        "set names.server to the zone's primary name server, and allow the key to update the zone",
      )
    }
    const remedy = `allow the key ${key.name} to update the A and AAAA records in ${zone}`
    return this.fault(
      `refused ${what} for zone ${zone} (${code})`,
      code === 'REFUSED' ? remedy : "check the name server's log",
    )
  }

  async #ask(buildMessage: (id: number) => Buffer): Promise<DnsReply> {
    const { key } = this.#access
    const request = sign(buildMessage(randomInt(65_536)), key, Math.floor(Date.now() / 1_000))
    const length = Buffer.alloc(LENGTH_BYTES)
    length.writeUInt16BE(request.bytes.length)
    this.#socket.write(Buffer.concat([length, request.bytes]))
    const reply = readReply(await this.#message(), request, key)
    if (reply === undefined) throw this.fault('sent an invalid DNS response')
    if (reply.signature === 'wrong') throw this.fault('signs its responses with a different TSIG key')
    return reply
  }

  async #message(): Promise<Buffer> {
    for (;;) {
      const length = this.#bytes.length < LENGTH_BYTES ? Infinity : LENGTH_BYTES + this.#bytes.readUInt16BE(0)
      if (this.#bytes.length >= length) {
        const message = this.#bytes.subarray(LENGTH_BYTES, length)
        this.#bytes = this.#bytes.subarray(length)
        return message
      }
      if (this.#failure !== undefined) throw this.#failure
      await new Promise<void>((resolve) => (this.#wake = resolve))
    }
  }

  #fail(what: string): void {
    this.#failure ??= this.fault(what, 'check that the name server is running and that this host can reach it over TCP')
    this.#wake()
  }
}

function sameAddresses(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length && a.every((address) => b.includes(address))
}
