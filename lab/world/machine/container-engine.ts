/** A node's container engine, with at most one container. A script keeps it in step with the node's server. */
import type { Container, ContainerEngine, ContainerEvent } from '../../../node/host/containers/engine.ts'
import type { Process } from './kernel.ts'

export const CONTAINER_LABEL = 'app=web'
const RUNNING: Container = { id: 'web', name: 'web', labels: [CONTAINER_LABEL], status: 'running' }
const RESPONSE_MS = 2

export class SimulatedEngine {
  #container: Container | undefined = RUNNING
  #subscriber: ((event: ContainerEvent) => void) | undefined

  /** Sends an event. @param state how the container differs from a running one afterwards */
  emit(action: string, state: Partial<Container> = {}, signal?: number): void {
    this.#container = action === 'destroy' ? undefined : { ...RUNNING, ...state }
    this.#subscriber?.({ ...RUNNING, action, signal })
  }

  open(process: Process): ContainerEngine {
    const respond = <T>(value: T) => new Promise<T>((resolve) => process.post(() => resolve(value), RESPONSE_MS))
    return {
      ping: () => respond({ isPodman: false }),
      subscribe: async (onEvent) => {
        this.#subscriber = (event) => void respond(event).then(onEvent)
      },
      list: async (labels, each) => {
        const found = await respond(this.#container)
        if (found && labels.every((label) => found.labels.includes(label))) each(found)
      },
      inspect: () => respond(this.#container),
      close: () => (this.#subscriber = undefined),
    }
  }
}
