/** Sends RPC requests to a seed without joining: it opens no listener, and sends no member record. */
import { lanConfig } from '../config.ts'
import { parseIdentity } from '../members/identity.ts'
import type { DialOutcome } from '../network.ts'
import { Libp2pNetwork } from './libp2p-network.ts'
import { decodeRpc, encodeRpc } from './rpc-codec.ts'
import { DEAF } from './seeds.ts'

/** Send one request at a time. @returns no bytes if the request has failed */
export type AskSeed = (topic: string, content: Uint8Array) => Promise<Uint8Array>

interface SeedOptions {
  seed: string
  clusterKeys: readonly Uint8Array[]
  /** This node's identity. Without it, a temporary one is used. */
  identity: Uint8Array | undefined
  timeoutMs: number
}

/** @returns undefined if the seed is unreachable, or the session does not end in time */
export async function withSeed<Result>(
  { seed, clusterKeys, identity, timeoutMs }: SeedOptions,
  session: (ask: AskSeed) => Promise<Result>,
): Promise<Result | undefined> {
  const limits = { frameBytesMax: lanConfig().frameBytesMax, connectionsMax: 1, handshakeMs: timeoutMs }
  const own = identity && { privateKey: parseIdentity(identity).privateKey }
  const network = await Libp2pNetwork.create({ clusterKeys, ...limits, ...own })
  let response = Promise.withResolvers<Uint8Array>()
  const fail = (): void => response.resolve(new Uint8Array())
  const run = async (): Promise<Result | undefined> => {
    await network.start({
      ...DEAF,
      closed: fail,
      frame(_connection, channel, frame) {
        const verdict = channel === 'ask' ? decodeRpc(frame) : undefined
        if (verdict?.ok !== true) return
        if (verdict.message.kind === 'answer') response.resolve(Buffer.from(verdict.message.content))
        else if (verdict.message.kind === 'error') fail()
      },
    })
    const dialled = await new Promise<DialOutcome>((done) => network.dial(seed, timeoutMs, done))
    if (!dialled.ok) return undefined
    let seq = 0
    return session((topic, content) => {
      response = Promise.withResolvers()
      const request = encodeRpc({ kind: 'question', seq: ++seq, timeoutMs, topic, content })
      if (!dialled.connection.send('ask', request)) fail()
      return response.promise
    })
  }
  const timeout = Promise.withResolvers<undefined>()
  const timer = setTimeout(() => timeout.resolve(undefined), timeoutMs)
  try {
    return await Promise.race([run(), timeout.promise])
  } finally {
    clearTimeout(timer)
    await network.stop()
  }
}
