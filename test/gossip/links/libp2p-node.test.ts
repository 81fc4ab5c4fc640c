/** Limits on concurrent inbound handshakes per host. */
import type { Connection, MultiaddrConnection } from '@libp2p/interface'
import { expect, test } from 'vitest'
import type { KeyRing } from '../../../gossip/links/key-ring.ts'
import { HandshakeWatch } from '../../../gossip/links/libp2p-node.ts'

/** Makes a socket as far as the watch looks at it. */
function inbound(host: string): { connection: MultiaddrConnection; close: () => void } {
  const listeners: ((event: { error?: Error }) => void)[] = []
  const connection = {
    direction: 'inbound',
    timeline: {},
    remoteAddr: { toString: () => `/ip4/${host}/tcp/40000` },
    addEventListener: (_type: string, listener: (event: { error?: Error }) => void) => listeners.push(listener),
  }
  return {
    connection: connection as unknown as MultiaddrConnection,
    close: () => listeners.forEach((listener) => listener({})),
  }
}

/** Key ring to which everybody shows a key at once, maybe one recorded from a member; with `silent` nobody does. */
const knowing = { protect: (stream: unknown) => Promise.resolve(stream) } as unknown as KeyRing
const silent = { protect: () => new Promise(() => {}) } as unknown as KeyRing

/** Number of sockets that are let in, or are waited for, one after the other. */
async function admitted(
  watch: HandshakeWatch,
  sockets: readonly { connection: MultiaddrConnection }[],
): Promise<number> {
  let count = 0
  for (const { connection } of sockets) {
    const outcome = watch.protect(connection as never).then(
      () => true,
      () => false,
    )
    if (await Promise.race([outcome, new Promise<boolean>((resolve) => setImmediate(resolve, true))])) count++
  }
  return count
}

test('an authenticated host gets only its share of the handshake slots', async () => {
  const watch = new HandshakeWatch(knowing, () => {})
  const sockets = Array.from({ length: 100 }, () => inbound('10.9.0.9'))
  expect(await admitted(watch, sockets)).toBe(64)
  expect(await admitted(watch, [inbound('10.1.0.2')]), 'another host').toBe(1)
  watch.completed({ timeline: sockets[0]!.connection.timeline } as Connection)
  sockets[1]!.close()
  expect(
    await admitted(
      watch,
      Array.from({ length: 5 }, () => inbound('10.9.0.9')),
    ),
    'one is done and one has gone',
  ).toBe(2)
})

test('an unauthenticated host gets fewer slots', async () => {
  const watch = new HandshakeWatch(silent, () => {})
  const sockets = Array.from({ length: 100 }, () => inbound('10.9.0.9'))
  expect(await admitted(watch, sockets)).toBe(32)
})

test('many unauthenticated hosts leave slots for known peers', async () => {
  const watch = new HandshakeWatch(
    silent,
    () => {},
    (host) => host === '10.1.0.2',
  )
  const sockets = Array.from({ length: 200 }, (_, i) => inbound(`10.9.0.${i}`))
  expect(await admitted(watch, sockets)).toBe(96)
  expect(await admitted(watch, [inbound('10.1.0.2')])).toBe(1)
})
