/**
 * Lists the sockets of DPR's services using sock_diag (sock-diag.ts), or /proc as a fallback. It adds connections to
 * containers from conntrack (conntrack.ts) and keeps statistics.
 */
import { open } from 'node:fs/promises'
import { swap32 } from '../ip/bytes.ts'
import { SocketList, type LocalSockets, type SocketScope, type SocketTranslations } from './local-sockets.ts'
import { Conntrack } from './conntrack.ts'
import { boottimeMs } from '../linux/libc.ts'
import { SockDiag } from './sock-diag.ts'
import { HostError } from '../errors.ts'

export interface SocketCounters {
  /** Total number of socket lists, and the number read from /proc. */
  lists: number
  fromText: number
  /** Lists that included connections to servers behind DNAT. */
  translated: number
  /** Lists that had to be read twice because the table changed during the dump. */
  interrupted: number
  /** Ignored netlink messages. */
  ignored: number
  /** Lists that were truncated at the size limit. */
  incomplete: number
}

/** Source of socket lists. */
export interface SocketSource {
  /**
   * Lists the sockets in a scope. Concurrent calls are serialized.
   * @param flows number of connections that the caller expects; if the host has that many sockets, conntrack may be
   * skipped
   * @throws HostError E_SOCKET_TABLE
   */
  list(scope: SocketScope, flows?: number): Promise<LocalSockets>
  counters(): SocketCounters
  close(): void
}

export interface SocketTables {
  sockets?: Pick<SockDiag, 'addTo' | 'counters' | 'close'>
  connections?: Pick<Conntrack, 'addTo' | 'counters' | 'close'>
  translations?: SocketTranslations | undefined
}

export class SocketReader implements SocketSource {
  readonly #sockets: NonNullable<SocketTables['sockets']>
  readonly #connections: NonNullable<SocketTables['connections']>
  readonly #translations: SocketTranslations | undefined
  #hasDiag = true
  #lists = 0
  #fromText = 0
  #translated = 0
  #incomplete = 0
  /** Estimated length of the next list. */
  #expected = 0
  #last: Promise<unknown> = Promise.resolve()

  constructor({ sockets = new SockDiag(), connections = new Conntrack(), translations }: SocketTables = {}) {
    this.#translations = translations
    this.#sockets = sockets
    this.#connections = connections
  }

  list(scope: SocketScope, flows?: number): Promise<LocalSockets> {
    const list = this.#last.then(() => this.#list(scope, flows))
    this.#last = list.catch(() => undefined)
    return list
  }

  async #list(scope: SocketScope, flows: number | undefined): Promise<LocalSockets> {
    const list = new SocketList(scope.with(this.#translations), boottimeMs(), this.#expected)
    this.#hasDiag &&= await this.#sockets.addTo(list)
    if (!this.#hasDiag) {
      await addFromText(list)
      this.#fromText++
    }
    const own = list.count
    await this.#connections.addTo(list, flows)
    this.#lists++
    if (list.count > own) this.#translated++
    // Preallocate headroom for the next list, because growing the arrays copies them.
    this.#expected = list.count * 1.25
    const sockets = list.finish()
    if (!sockets.complete) this.#incomplete++
    return sockets
  }

  counters(): SocketCounters {
    const { interrupted, ignored } = this.#sockets.counters
    const { counters } = this.#connections
    return {
      lists: this.#lists,
      fromText: this.#fromText,
      translated: this.#translated,
      interrupted: interrupted + counters.interrupted,
      ignored: ignored + counters.ignored,
      incomplete: this.#incomplete,
    }
  }

  close(): void {
    this.#sockets.close()
    this.#connections.close()
  }
}

const CHUNK_BYTES = 65_536
const MAPPED_PREFIX = '0000000000000000FFFF0000'
/**
 * Line format of the socket tables in /proc/net:
 *
 *   sl  local_address rem_address   st …       addresses are little-endian hex words; the other fields are plain hex
 *    0: 6500010A:0050 0900090A:C3A2 01 …
 */
const LINE = /^\s*\d+: ([0-9A-F]+):([0-9A-F]{4}) ([0-9A-F]+):([0-9A-F]{4}) ([0-9A-F]{2}) /u

/**
 * Adds all sockets in the list's scope from /proc/net/tcp and tcp6. This is the fallback for kernels without sock_diag.
 * Dual-stack sockets (Node's default) appear only in tcp6, with IPv4-mapped addresses. The files are read in chunks, so
 * that a long table does not block the calling thread.
 * @throws HostError E_SOCKET_TABLE
 */
export async function addFromText(list: SocketList): Promise<void> {
  try {
    for (const path of ['/proc/net/tcp', '/proc/net/tcp6']) await readFileInto(list, path)
  } catch (error) {
    throw new HostError(
      'E_SOCKET_TABLE',
      `reading the kernel's table of TCP sockets failed: ${String(error)}`,
      'Mount /proc. Until then, the local flow count may be inaccurate.',
      error,
    )
  }
}

/** Parses one line. Lines that do not describe an IPv4 socket are skipped. */
export function readLine(line: string, list: SocketList): void {
  const match = LINE.exec(line)
  if (match === null) return
  const vip = addressOf(match[1]!)
  const client = addressOf(match[3]!)
  if (vip === undefined || client === undefined) return
  list.add(client, parseInt(match[4]!, 16), vip, parseInt(match[2]!, 16), parseInt(match[5]!, 16))
}

function addressOf(hex: string): number | undefined {
  const word = hex.startsWith(MAPPED_PREFIX) ? hex.slice(MAPPED_PREFIX.length) : hex
  if (word.length !== 8) return undefined
  return swap32(parseInt(word, 16)) >>> 0
}

async function readFileInto(list: SocketList, path: string): Promise<void> {
  await using file = await open(path, 'r').catch((error: NodeJS.ErrnoException) => {
    if (error.code === 'ENOENT' && path.endsWith('6')) return undefined // a kernel without IPv6
    throw error
  })
  if (file === undefined) return
  const buffer = Buffer.alloc(CHUNK_BYTES)
  let rest = ''
  for (;;) {
    const { bytesRead } = await file.read(buffer, 0, CHUNK_BYTES, null)
    if (bytesRead === 0) return
    const lines = (rest + buffer.toString('latin1', 0, bytesRead)).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) readLine(line, list)
  }
}
