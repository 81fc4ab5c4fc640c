/** A process in some network namespace that runs TCP and UDP echo servers, and is a client of others. */
import type { ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { createInterface } from 'node:readline'

export const ECHO_PEER = [process.execPath, join(import.meta.dirname, 'echo-peer-main.ts')]

/** Replaces the listeners. TCP listens on all addresses. */
export interface EchoServers {
  name: string
  ports: readonly number[]
  udpAt: readonly string[]
}

export interface EchoRequest {
  protocol: 'tcp' | 'udp'
  address: string
  port: number
  /** Requests with the same name share a socket. */
  session?: string
  bytes?: number
  waitMs?: number
  /** TCP: connect from this port, and have the server close first, which leaves its socket in TIME_WAIT. */
  localPort?: number
}

/** A request resolves to the server's name and the client address that it saw, an error code, or `timeout`. */
export type EchoPeer = (request: EchoRequest | EchoServers) => Promise<string>

export function echoPeer({ stdin, stdout }: ChildProcess): EchoPeer {
  const lines = createInterface({ input: stdout! })[Symbol.asyncIterator]()
  return async (request) => {
    stdin!.write(`${JSON.stringify(request)}\n`)
    return String((await lines.next()).value)
  }
}
