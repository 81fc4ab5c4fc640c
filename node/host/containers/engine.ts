/** Read-only access to the container engine of this host: Docker or Podman. */

export interface ListedContainer {
  readonly id: string
  /** Each as `KEY=VALUE`. */
  readonly labels: readonly string[]
}

export interface Container extends ListedContainer {
  readonly name: string
  /** `running`, `paused`, `restarting`, `exited` and so on. Only Podman has `stopping`. */
  readonly status: string
  /** `starting`, `healthy` or `unhealthy`. Any other value means that there is no HEALTHCHECK. */
  readonly health?: string | undefined
  /** Changes with every start. */
  readonly startedAt?: string | undefined
  readonly stopSignal?: number | undefined
  readonly stopTimeoutMs?: number | undefined
}

/** `labels` also has the event's other attributes, which replace labels with the same key. */
export interface ContainerEvent extends ListedContainer {
  /** Docker's name of the event, without details: `kill`, `health_status`. */
  readonly action: string
  /** The signal of a `kill`. Podman does not report it. */
  readonly signal?: number | undefined
}

/** Make one request at a time. Each ends within seconds, and rejects with a message for the operator. */
export interface ContainerEngine {
  /** Finds the socket and negotiates the API version. Call it first, and again after an error. */
  readonly ping: () => Promise<{ isPodman: boolean }>
  /** Resolves once the event stream is open, and only then closes the previous stream. */
  readonly subscribe: (onEvent: (event: ContainerEvent) => void, onEnd: (error: Error) => void) => Promise<void>
  /** Lists the containers that have all of these labels, in any state. Without labels, lists the newest ones. */
  readonly list: (labels: readonly string[], each: (container: ListedContainer) => void) => Promise<void>
  /** @returns undefined if the container does not exist */
  readonly inspect: (id: string) => Promise<Container | undefined>
  readonly close: () => void
}

/** Creates a client without connecting. @param socket undefined for the default */
export type OpenContainerEngine = (socket: string | undefined) => Promise<ContainerEngine>
