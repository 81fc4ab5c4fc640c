/**
 * Selects the sockets of a service's sessions on this node. With a target port, every session is translated. Another
 * socket at the service's port belongs to the proxy that DPR replaces (docs/migrating.md), which chose its own server.
 */
import { ipNumber } from '../../../../system/ip/ip-text.ts'
import { type LocalSockets, SocketScope } from '../../../../system/sockets/local-sockets.ts'
import type { Config } from '../../../base/config/keys.ts'
import { eachPort } from '../../../base/config/ports.ts'
import { aliasNumbersByNodeIp } from '../../../state/own-record.ts'
import type { Service } from '../../../state/services/service.ts'

export class SessionSockets {
  /** Service names. A service that gets its target port by a reload also has sessions that are not translated. */
  readonly #translated: ReadonlySet<string>
  readonly #config: () => Config
  readonly #list: (scope: SocketScope) => Promise<LocalSockets>

  /** @param services those at the daemon's start */
  constructor(services: readonly Service[], config: () => Config, list: (scope: SocketScope) => Promise<LocalSockets>) {
    this.#translated = new Set(services.flatMap(({ name, targetPort }) => (targetPort === undefined ? [] : name)))
    this.#config = config
    this.#list = list
  }

  async count(service: Service, addresses: readonly string[]): Promise<number> {
    return (await this.#list(this.#scopeOf(service, addresses, true))).established
  }

  /** Returns the argument for `endConnections`, which finds flows without their sockets and so needs `isSelected`. */
  async select(service: Service, addresses: readonly string[]) {
    const proxied = this.#isTranslated(service) ? await this.#list(this.#scopeOf(service, addresses, false)) : undefined
    const spared = new Set(Array.from(proxied?.client ?? [], (client, i) => `${client} ${proxied!.ports[i]}`))
    return {
      sockets: this.#scopeOf(service, addresses, true),
      isSelected: (client: number, ports: number): boolean => !spared.has(`${client} ${ports}`),
    }
  }

  #isTranslated({ name, targetPort }: Service): boolean {
    return targetPort !== undefined && this.#translated.has(name)
  }

  #scopeOf(service: Service, addresses: readonly string[], wantsSessions: boolean): SocketScope {
    const own = aliasNumbersByNodeIp(this.#config())
    const isWanted: SocketScope['isService'] = (_address, _port, isTranslated) => isTranslated === wantsSessions
    const filter = this.#isTranslated(service) ? isWanted : undefined
    return new SocketScope(addresses.map(ipNumber), eachPort(service.ports), own, undefined, filter)
  }
}
