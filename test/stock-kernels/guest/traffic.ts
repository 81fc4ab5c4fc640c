/**
 * Runs all servers and clients of a lab in this process, because each extra Node process takes seconds to start under
 * emulation. A socket stays in the namespace in which it was created. Each server sends its host name and then echoes
 * its input, so a client can verify every byte in both directions.
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { closeSync, openSync } from 'node:fs'
import { connect, createServer, type Server, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import koffi from 'koffi'
import { namespaceFile } from '../../../lab/processes.ts'
import type { Lab } from '../../../lab/lab.ts'
import { SERVICE_PORT } from '../../../lab/spec.ts'
import { untilPasses } from '../../patience.ts'

const CLONE_NEWNET = 0x40000000
const setns = koffi.load('libc.so.6').func('setns', 'int', ['int', 'int']) as (fd: number, type: number) => number

/** Length of a host's name as a greeting: `h1\n`. */
const GREETING_BYTES = 3
const PATIENCE_MS = 30_000
const BEAT_BYTES = 1_000
const BEAT_MS = 100

/** Moves this thread into a namespace, where it makes its sockets from then on. */
export function enter(namespaceFile: string): void {
  const fd = openSync(namespaceFile, 'r')
  try {
    assert.equal(setns(fd, CLONE_NEWNET), 0, `cannot enter ${namespaceFile}: errno ${koffi.errno()}`)
  } finally {
    closeSync(fd)
  }
}

/** Starts servers on every host, and leaves this thread in the client's namespace. */
export function serve(lab: Lab): Server[] {
  const servers = lab.hosts.map(({ name, namespace }) => {
    enter(namespaceFile(namespace))
    const server = createServer({ noDelay: true }, (socket) => {
      socket.on('error', () => undefined)
      socket.write(`${name}\n`)
      socket.pipe(socket)
    })
    // The server is given no host name, so it listens at once.
    return server.listen(SERVICE_PORT)
  })
  enter(namespaceFile(lab.namespace('client')))
  return servers
}

/** A client's connection: the bytes that were sent must come back. */
export class Connection {
  readonly #socket: Socket
  readonly #chunks: Buffer[] = []
  #bytes = 0
  #failure: Error | undefined
  #onUpdate: () => void = () => undefined
  /** Name of the host that serves the connection. */
  host = ''

  private constructor(address: string) {
    this.#socket = connect({ host: address, port: SERVICE_PORT, noDelay: true })
    this.#socket.on('data', (chunk: Buffer) => {
      this.#chunks.push(chunk)
      this.#bytes += chunk.length
      this.#onUpdate()
    })
    this.#socket.on('error', (error) => this.#end(error))
    this.#socket.on('close', () => this.#end(new Error('closed by the server')))
  }

  static async open(address: string): Promise<Connection> {
    const connection = new Connection(address)
    connection.host = (await connection.#read(GREETING_BYTES)).toString().trim()
    return connection
  }

  #end(error: Error): void {
    this.#failure ??= error
    this.#onUpdate()
  }

  async #read(bytes: number): Promise<Buffer> {
    const deadline = performance.now() + PATIENCE_MS
    while (this.#bytes < bytes) {
      if (this.#failure !== undefined) throw this.#failure
      const left = deadline - performance.now()
      if (left <= 0) throw new Error(`${this.#bytes} of ${bytes} bytes came back within ${PATIENCE_MS} ms`)
      const update = Promise.withResolvers<void>()
      this.#onUpdate = update.resolve
      const timer = setTimeout(update.resolve, left)
      await update.promise
      clearTimeout(timer)
    }
    const all = Buffer.concat(this.#chunks.splice(0))
    this.#chunks.push(all.subarray(bytes))
    this.#bytes -= bytes
    return all.subarray(0, bytes)
  }

  /** Sends random bytes, and reads them again. */
  async exchange(bytes: number): Promise<void> {
    const sent = randomBytes(bytes)
    this.#socket.write(sent)
    const received = await this.#read(bytes)
    assert.ok(received.equals(sent), `other bytes came back from ${this.host} than were sent`)
  }

  close(): void {
    this.#socket.destroy()
  }
}

/** Connections that are in use all the time while something happens to the cluster. */
export class Kept {
  readonly #connections: readonly Connection[]
  readonly #ends: Promise<void>[]
  #exchanges = 0
  #isOver = false

  constructor(connections: readonly Connection[]) {
    this.#connections = connections
    this.#ends = connections.map((connection) => this.#use(connection))
    for (const end of this.#ends) end.catch(() => undefined)
  }

  async #use(connection: Connection): Promise<void> {
    while (!this.#isOver) {
      await connection.exchange(BEAT_BYTES)
      this.#exchanges++
      await sleep(BEAT_MS)
    }
  }

  /** Returns when bytes have gone both ways after the call, on some connections at least. */
  async goOn(): Promise<void> {
    const enough = this.#exchanges + 2 * this.#connections.length
    await untilPasses(() => assert.ok(this.#exchanges >= enough, 'they stand still'), {
      withinMs: PATIENCE_MS,
      everyMs: BEAT_MS,
    })
  }

  /** Ends the connections. @throws if one was lost, or brought back a wrong byte */
  async end(): Promise<void> {
    this.#isOver = true
    const results = await Promise.allSettled(this.#ends)
    for (const connection of this.#connections) connection.close()
    const lost = results.flatMap((result, i) =>
      result.status === 'fulfilled'
        ? []
        : [`the one served by ${this.#connections[i]!.host}: ${String(result.reason)}`],
    )
    assert.deepEqual(lost, [], 'connections were lost')
  }
}
