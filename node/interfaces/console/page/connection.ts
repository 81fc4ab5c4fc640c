/**
 * The page's connection to its daemon, which streams the cluster state. A stream that stops delivering updates is
 * reopened, since the daemon may have restarted or the laptop may have been suspended.
 */
import type { ClusterJson, ConsoleJson, MergedEventJson } from '../../../base/schema/cluster-api.ts'
import { unpackServices } from '../../display/packed-services.ts'
import { withoutReplacedNodes } from '../../display/states.ts'
import { fetchFromDaemon, Refused, type FetchOptions } from './api-client.ts'
import { liveClusterStates } from './live.ts'

const TOKEN_KEY = 'dpr-token'
/** Reconnect after this long without an update. The daemon sends one every second. */
const STREAM_TIMEOUT_MS = 6_000
const RETRY_MS = 1_000
/** A hidden tab closes its stream after this time, so that the daemon can stop polling the cluster. */
const HIDDEN_MS = 30_000

export interface ConnectionState {
  about: ConsoleJson | undefined
  cluster: ClusterJson | undefined
  events: readonly MergedEventJson[]
  /** Stream state. `token` means that a valid token is required. */
  state: 'waiting' | 'live' | 'silent' | 'token'
  /** Time of the last update, by the browser's clock. */
  heardMs: number
  /** Error message of the last attempt. */
  problem: string
}

export class Connection {
  #seen: ConnectionState = {
    about: undefined,
    cluster: undefined,
    events: [],
    state: 'waiting',
    heardMs: 0,
    problem: '',
  }
  readonly #changed: (seen: ConnectionState) => void
  #wake: () => void = () => undefined
  #stop = new AbortController()
  /**
   * A token from the URL or the login form. It replaces the stored token only after the daemon has accepted it, because
   * it may be outdated.
   */
  #offered: string | undefined = takeToken()

  constructor(changed: (seen: ConnectionState) => void) {
    this.#changed = changed
    let hiding: ReturnType<typeof setTimeout> | undefined
    const checkVisibility = (): void => {
      clearTimeout(hiding)
      if (!document.hidden) this.#wake()
      else
        hiding = setTimeout(
          () => this.#stop.abort(new Error('updates were paused while the tab was hidden')),
          HIDDEN_MS,
        )
    }
    document.addEventListener('visibilitychange', checkVisibility)
    // Check the visibility once at startup, because the page may have been opened in a background tab.
    checkVisibility()
    addEventListener('hashchange', () => this.#offer(takeToken()))
    void this.#run()
  }

  useToken(token: string): void {
    this.#set({ state: 'waiting' })
    this.#offer(token.trim())
  }

  #offer(token: string | undefined): void {
    if (token === undefined) return
    this.#offered = token
    if (this.#seen.state === 'live') void this.#tryOffered().catch(() => undefined)
    else this.#wake()
  }

  /** @throws Refused if the offered token is rejected and no token is stored */
  async #tryOffered(): Promise<void> {
    const offered = this.#offered
    if (offered === undefined) return
    try {
      await fetchFromDaemon('/about', offered)
      localStorage.setItem(TOKEN_KEY, offered)
    } catch (error) {
      const isRefused = error instanceof Refused && error.status === 401
      if (!isRefused || localStorage.getItem(TOKEN_KEY) === null) throw error
    }
    this.#offered = undefined
  }

  /** @throws Refused with the daemon's message */
  async ask<Answer>(path: string, params: Record<string, string> = {}): Promise<Answer> {
    const query = new URLSearchParams(params).toString()
    return (await (await this.#fetch(query === '' ? path : `${path}?${query}`)).json()) as Answer
  }

  /** @throws Refused */
  async act(path: string): Promise<void> {
    await this.#fetch(path, { method: 'POST', body: '{}' })
  }

  #set(change: Partial<ConnectionState>): void {
    this.#seen = { ...this.#seen, ...change }
    this.#changed(this.#seen)
  }

  async #run(): Promise<void> {
    for (;;) {
      try {
        await this.#listen()
      } catch (error) {
        const isRefused = error instanceof Refused && error.status === 401
        const problem = error instanceof Error ? error.message : String(error)
        this.#set({ state: isRefused ? 'token' : 'silent', problem })
      }
      const isWaiting = document.hidden || this.#seen.state === 'token'
      await new Promise<void>((resolve) => {
        this.#wake = resolve
        if (!isWaiting) setTimeout(resolve, RETRY_MS)
      })
    }
  }

  /** Reads the stream until it ends or times out. */
  async #listen(): Promise<void> {
    await this.#tryOffered()
    const about = await this.ask<ConsoleJson>('/about')
    // Reload after a daemon upgrade, which may have changed the page.
    if (this.#seen.about !== undefined && this.#seen.about.version !== about.version) location.reload()
    this.#set({ about })
    this.#stop = new AbortController()
    let idleTimer: ReturnType<typeof setTimeout> | undefined
    const listen = (): void => {
      clearTimeout(idleTimer)
      idleTimer = setTimeout(() => this.#stop.abort(new Error('the daemon stopped sending updates')), STREAM_TIMEOUT_MS)
    }
    listen()
    try {
      const token = localStorage.getItem(TOKEN_KEY)
      for await (const { cluster, events } of liveClusterStates(about.version, token, this.#stop.signal)) {
        listen()
        this.#set({
          cluster: unpackServices({ ...cluster, hosts: withoutReplacedNodes(cluster.hosts) }),
          state: 'live',
          heardMs: Date.now(),
          problem: '',
          ...(events && { events }),
        })
      }
      throw new Error('the daemon closed the connection')
    } finally {
      clearTimeout(idleTimer)
      this.#stop.abort()
    }
  }

  #fetch(path: string, options?: FetchOptions): Promise<Response> {
    return fetchFromDaemon(path, localStorage.getItem(TOKEN_KEY), options)
  }
}

/**
 * Takes the token from the URL that `dpr console` prints, and removes it from the address bar so that it is not seen or
 * bookmarked.
 */
function takeToken(): string | undefined {
  const [, token] = /^#token=([\w-]+)$/u.exec(location.hash) ?? []
  if (token !== undefined) history.replaceState(null, '', '#/')
  return token
}
