/**
 * Transport and clock interfaces for the membership protocol. The transport provides connections to authenticated
 * peers. Three implementations pass the same compliance suite: libp2p (production), in-memory (tests) and simulated
 * (lab, in virtual time). After startup the interfaces use only calls and callbacks, no promises, so that a simulator
 * can replay a run exactly.
 */
import type { Endpoint } from './endpoint.ts'
import type { JoinIssuer } from './join.ts'

/**
 * A channel within a connection. `probe` frames must never queue behind `bulk` frames, and neither may queue behind RPC
 * (`ask`) frames.
 */
export type Channel = 'probe' | 'bulk' | 'ask'

/** A connection to an authenticated peer. */
export interface PeerConnection {
  /** Peer id, base58. */
  readonly peer: string
  /** Remote address in `endpointText` format. For an inbound connection, the port is ephemeral. */
  readonly address: string
  readonly direction: 'inbound' | 'outbound'
  /**
   * Sends a frame without blocking. Returns false and drops the frame if the connection is closed or the channel is
   * full; the next exchange makes up for the loss. Frames on one channel arrive complete, once and in order, or the
   * connection closes.
   */
  send(channel: Channel, frame: Uint8Array): boolean
  /** Closes the connection immediately at both ends. Idempotent. */
  abort(reason: string): void
}

/** Why a dial failed. `refused` proves that the host is up and the port is closed. */
export type DialFailure = 'refused' | 'key' | 'self' | 'denied' | 'unreachable'

/**
 * Dial progress. `accepted`: the TCP connection is established. `answered`: the remote daemon has responded with a
 * matching cluster key.
 */
export type DialStage = 'accepted' | 'answered'

export type DialOutcome = { ok: true; connection: PeerConnection } | { ok: false; failure: DialFailure }

/** Network event handlers. They must not throw. */
export interface NetworkHandlers {
  /** An inbound connection is ready. Outbound ones are handed to the dial's callback instead. */
  opened(connection: PeerConnection): void
  frame(connection: PeerConnection, channel: Channel, frame: Uint8Array): void
  /** A connection has closed. Called exactly once per inbound or outbound connection, also after a local `abort`. */
  closed(connection: PeerConnection): void
  /** A peer was rejected for a wrong cluster key, invalid data or not being on the allow-list. */
  unknownPeer(address: string, reason: string): void
}

/** One node's access to the network. */
export interface Network {
  /** This node's identity (libp2p peer id, base58). */
  readonly id: string
  /** Starts listening. Rejects with GossipError. Handlers may be called from now until `stop`. */
  start(handlers: NetworkHandlers): Promise<void>
  /**
   * Opens a new connection to an address in `endpointText` format, even if one already exists. `done` is called once,
   * asynchronously, and `progress` may be called before it. `timeoutMs` covers only the TCP connect. The handshake has
   * a separate timeout, because it is slow between two busy daemons and aborting it wastes work.
   */
  dial(
    address: string,
    timeoutMs: number,
    done: (outcome: DialOutcome) => void,
    progress?: (stage: DialStage) => void,
  ): void
  /** Aborts all connections like a killed process, and stops listening. */
  stop(): Promise<void>
}

export interface MemberNetworkOptions {
  /** The node's permanent private key, from `generateIdentity`. */
  privateKey: Uint8Array
  /** Contents of the cluster key files. The first key is used for dialing. */
  clusterKeys: readonly Uint8Array[]
  listen: Endpoint
  /** Additional IPv6 address to listen on, with the same port. */
  listenIpv6: string | undefined
  connectionsMax: number
  handshakeMs: number
  frameBytesMax: number
  issuer: JoinIssuer | undefined
}

/** The network of a whole `Membership` (shell.ts), which also manages cluster keys and the allow-list. */
export interface MemberNetwork extends Network {
  /** Replaces the keys. Returns the connections that use a removed key, which the caller must close. */
  setKeys(clusterKeys: readonly Uint8Array[]): PeerConnection[]
  /** Number of open connections per key, in key order. */
  connectionsByKey(): number[]
  /** Disconnects and rejects all other peers. Undefined allows every peer that has the key. */
  setAllowList(ids: readonly string[] | undefined): void
  /** Remote addresses of the peer's latest connections, newest first. */
  hostsOf(id: string): readonly string[]
  /** Returns the authenticated id of the peer at this address; undefined if no handshake succeeds in time. */
  identify(address: string, timeoutMs: number): Promise<string | undefined>
}

/** Monotonic time and timers: real ones in the daemon, virtual ones in the simulator. */
export interface Clock {
  /** Current time in ms. */
  now(): number
  /** Calls `run` once, at or after `atMs`. Returns a function that cancels the timer. */
  schedule(atMs: number, run: () => void): () => void
}

/** Maximum delay for setTimeout. A longer delay would fire immediately. */
const DELAY_MAX_MS = 2 ** 31 - 1
/**
 * Padding for timer delays. Node rounds to whole milliseconds, so a timer could otherwise fire early and need a second
 * wakeup.
 */
const ROUNDED_MS = 1

/**
 * The daemon's clock. `now` returns monotonic time in ms. With a clock that keeps running during suspend
 * (CLOCK_BOOTTIME), timers appear late after resume, so the node detects the suspend like any other stall.
 * @param onTick called before each timer
 */
export function realClock(now: () => number = () => performance.now(), onTick?: () => void): Clock {
  return {
    now,
    schedule: (atMs, run) => {
      const delayMs = Math.ceil(atMs - now()) + ROUNDED_MS
      const fire = (): void => {
        onTick?.()
        run()
      }
      const timer = setTimeout(fire, Math.min(DELAY_MAX_MS, Math.max(0, delayMs)))
      return () => clearTimeout(timer)
    },
  }
}
