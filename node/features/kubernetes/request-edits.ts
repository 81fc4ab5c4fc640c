/** Remembers which Services have changed their request for addresses since this daemon first saw them. Pure. */
import type { KubeService } from './objects.ts'

export class RequestEdits {
  #known = new Map<string, { service: KubeService; isEdited: boolean }>()

  note(services: readonly KubeService[]): void {
    const before = this.#known
    this.#known = new Map()
    for (const service of services) {
      const known = before.get(service.uid)
      const isEdited = known !== undefined && (known.isEdited || differ(known.service, service))
      this.#known.set(service.uid, { service, isEdited })
    }
  }

  has({ uid }: KubeService): boolean {
    return this.#known.get(uid)?.isEdited === true
  }
}

function differ(a: KubeService, b: KubeService): boolean {
  return a !== b && (a.pool !== b.pool || a.requested.join() !== b.requested.join())
}
