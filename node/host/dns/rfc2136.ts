/**
 * DNS records on the zone's primary name server, changed by dynamic updates (RFC 2136). Uses TCP, so that large RRsets
 * fit. Requests are signed with TSIG, and a response counts as a success only if it is signed too.
 *
 * A signed NOERROR proves an update. A query right after it would not: BIND's inline signer serves the change later.
 */
import { randomInt } from 'node:crypto'
import { connect, type Socket } from 'node:net'
import { rereading } from '../../../system/files/reads.ts'
import { endpointText } from '../../../gossip/endpoint.ts'
import { NodeError, errnoOf } from '../../base/errors.ts'
import {
  ADDRESS_TYPES,
  cnameConflict,
  RecordConflict,
  type AddressSet,
  type AddressType,
  type ReadableProvider,
  type RecordChange,
  type Records,
} from './provider.ts'
import {
  addressesIn,
  deleteAddress,
  queryFor,
  readReply,
  replaceSet,
  requireName,
  requireNo,
  requireSet,
  sign,
  updateOf,
  type DnsReply,
  type TsigKey,
} from './dns-messages.ts'
import { readTsigKeyFile } from './tsig-key.ts'

/** Timeout for all requests on one connection, ms. */
const EXCHANGE_TIMEOUT_MS = 10_000
const LENGTH_BYTES = 2
/** Maximum size of a DNS message with its length prefix. Only one response is outstanding at a time. */
const BYTES_MAX = LENGTH_BYTES + 65_535
/** An update with larger records is sent without its prerequisites, to leave space for the signature. */
const RECORDS_BYTES_MAX = 64_000
/** Response codes for a prerequisite that does not hold. */
const UNMET = new Set(['NXDOMAIN', 'YXDOMAIN', 'NXRRSET', 'YXRRSET'])
/** An address of each type that no real record has. */
const UNUSED: Readonly<Record<AddressType, string>> = { A: '0.0.0.0', AAAA: '::' }

export interface ZoneSettings {
  /** IPv4 or IPv6 address of the name server. */
  address: string
  port: number
  /** Zone name. Like all names in this module, it is in lower case. */
  zone: string
  records: readonly string[]
  ttlSeconds: number
  keyFile: string
}

type ZoneAccess = ZoneSettings & { key: TsigKey }

export class Rfc2136Provider implements ReadableProvider {
  readonly ttlSeconds: number
  readonly #settings: ZoneSettings
  readonly #readKey = rereading(() => readTsigKeyFile(this.#settings.keyFile))

  constructor(settings: ZoneSettings) {
    this.#settings = settings
    this.ttlSeconds = settings.ttlSeconds
  }

  read(signal: AbortSignal): Promise<Records> {
    return this.#withConnection(signal, async (server) => {
      const sets: AddressSet[] = []
      for (const name of this.#settings.records) {
        for (const type of ADDRESS_TYPES) sets.push(await server.query(name, type))
      }
      return { sets }
    })
  }

  write(changes: readonly RecordChange[], signal: AbortSignal): Promise<void> {
    return this.#withConnection(signal, async (server) => {
      // The addresses that a query returned for an unused name came from a wildcard.
      const unused = new Set<string>()
      for (const name of new Set(changes.map(({ before }) => before.name))) {
        if (!(await server.update([requireName(name)], []))) unused.add(name)
      }
      for (const { before, addresses } of changes) {
        const expected = requireSet(unused.has(before.name) ? { ...before, addresses: [] } : before)
        const replacement = replaceSet({ ...before, ttlSeconds: this.ttlSeconds, addresses })
        const fits = Buffer.concat([...expected, ...replacement]).length <= RECORDS_BYTES_MAX
        if (!(await server.update(fits ? expected : [], replacement)))
          throw new RecordConflict(server.title, before.name)
      }
    })
  }

  /** Deletes an address that the record does not have. The server applies its update policy to that deletion. */
  async check(signal: AbortSignal): Promise<void> {
    const { sets } = await this.read(signal)
    // A cluster without IPv6 addresses needs no permission for AAAA records, and the other way round.
    const types = ADDRESS_TYPES.filter((type) => sets.some((set) => set.type === type && set.addresses.length > 0))
    const deletions = this.#settings.records.flatMap((name) =>
      (types.length > 0 ? types : (['A'] as const)).map((type) => deleteAddress(name, type, UNUSED[type])),
    )
    await this.#withConnection(signal, (server) => server.update([], deletions))
  }

  /** The key file is read for each connection, so that a changed key takes effect immediately. */
  async #withConnection<Result>(signal: AbortSignal, use: (server: DnsConnection) => Promise<Result>): Promise<Result> {
    const server = new DnsConnection({ ...this.#settings, key: await this.#readKey() }, signal)
    try {
      return await use(server)
    } finally {
      server.close()
    }
  }
}

class DnsConnection {
  readonly title: string
  readonly #access: ZoneAccess
  readonly #socket: Socket
  readonly #timer: NodeJS.Timeout
  /** Received bytes that have not been consumed yet. */
  #bytes: Buffer = Buffer.alloc(0)
  #failure: NodeError | undefined
  /** Wakes the reader when data arrives or the connection fails. */
  #wake: () => void = () => undefined

  constructor(access: ZoneAccess, signal: AbortSignal) {
    this.title = `the name server ${endpointText(access)}`
    this.#access = access
    this.#socket = connect({ host: access.address, port: access.port, noDelay: true, signal })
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

  async query(name: string, type: AddressType): Promise<AddressSet> {
    const reply = await this.#ask((id) => queryFor(id, name, type))
    const found = addressesIn(reply, name, type)
    // The response code of a CNAME answer describes the CNAME's target.
    if (found !== 'alias' && reply.code !== 'NOERROR' && reply.code !== 'NXDOMAIN')
      throw this.#replyError(reply, 'a query')
    if (!reply.isAuthoritative) {
      throw this.#fault(
        `is not authoritative for zone ${this.#access.zone}`,
        "set names.server to the zone's primary name server",
      )
    }
    if (reply.signature !== 'right') throw this.#unsigned('a query')
    if (found !== 'alias') return { name, type, ...found }
    // A CNAME that comes from a wildcard is no obstacle.
    if (await this.update([requireNo(name, 'CNAME')], [])) return { name, type, ttlSeconds: 0, addresses: [] }
    throw cnameConflict(this.title, name)
  }

  /** @returns whether the prerequisites held */
  async update(prerequisites: readonly Buffer[], changes: readonly Buffer[]): Promise<boolean> {
    const reply = await this.#ask((id) => updateOf(id, this.#access.zone, prerequisites, changes))
    if (UNMET.has(reply.code)) return false
    if (reply.code !== 'NOERROR') throw this.#replyError(reply, 'an update')
    if (reply.signature !== 'right') throw this.#unsigned('an update')
    return true
  }

  #fault(what: string, remedy?: string): NodeError {
    return new NodeError('E_NAMES_SERVER', `${this.title} ${what}`, { remedy })
  }

  #unsigned(what: string): NodeError {
    return this.#fault(
      `answered ${what} without a valid TSIG signature`,
      'check that the name server has the key, and that no proxy answers in its place',
    )
  }

  #replyError({ code, signature }: DnsReply, what: string): NodeError {
    const { key, zone } = this.#access
    switch (signature) {
      case 'bad-key':
        return this.#fault(
          `does not know the TSIG key ${key.name}`,
          'add the key in names.keyFile to the name server under this name',
        )
      case 'bad-signature':
        return this.#fault(
          `has a different secret for the TSIG key ${key.name}`,
          'configure the name server with the key in names.keyFile',
        )
      case 'bad-time':
        return this.#fault(
          "has a clock that differs from this host's by more than 5 minutes",
          'synchronize both clocks',
        )
      case 'right':
      case 'none':
      case 'wrong':
        break
    }
    const isForeign = code === 'NOTAUTH' || code === 'NOTZONE'
    if (isForeign) {
      const what = `is not authoritative for zone ${zone}, or does not allow the key ${key.name} to update it (${code})`
      return this.#fault(
        what,
        "set names.server to the zone's primary name server, and allow the key to update the zone",
      )
    }
    const remedy = `allow the key ${key.name} to update the A and AAAA records in ${zone}`
    return this.#fault(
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
    if (reply === undefined) throw this.#fault('sent an invalid DNS response')
    if (reply.signature === 'wrong') throw this.#fault('signs its responses with a different TSIG key')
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
    this.#failure ??= this.#fault(
      what,
      'check that the name server is running and that this host can reach it over TCP',
    )
    this.#wake()
  }
}
