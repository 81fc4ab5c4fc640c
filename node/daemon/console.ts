/**
 * Starts the web console if it is configured. Console failures are only warnings, because they must not stop load
 * balancing.
 */
import type { ConsoleAddressJson } from '../base/schema/cluster-api.ts'
import type { Config } from '../base/config/keys.ts'
import type { Files } from '../host/files.ts'
import type { Routes, HostServers } from '../host/servers.ts'
import { loadOrCreateProxySecret, loadOrCreateToken, type Keep, type ProxySecret } from '../interfaces/console/token.ts'
import { NodeError } from '../base/errors.ts'
import { Saver } from '../host/files/saver.ts'
import type { ClusterWatch } from '../interfaces/cluster-query/watch.ts'
import { VERSION } from '../base/version.ts'
import type { Warnings } from '../base/warnings.ts'
import type { UndoList } from './undo-list.ts'

export interface ConsoleParts {
  files: Files
  createListener: HostServers['console']
  routes: Routes
  watch: ClusterWatch
  warnings: Warnings
  undo: UndoList
}

export class DaemonConsole {
  readonly #config: Config
  #token: string | undefined
  #proxy: ProxySecret | undefined
  #problem: unknown

  constructor(config: Config) {
    this.#config = config
  }

  /** Control API route that returns the console's address. */
  get routes(): Routes {
    return { '/v1/console': { get: () => this.#address() } }
  }

  /** Returns the console's address. @throws NodeError if the console is disabled or failed to start */
  #address(): ConsoleAddressJson {
    const { listen } = this.#config.console
    if (listen === undefined) {
      const remedy = 'add console: { listen: "127.0.0.1:9601" } to the configuration, and restart the daemon'
      throw new NodeError('E_USAGE', 'the console is not enabled on this node', { remedy })
    }
    if (this.#problem !== undefined) throw this.#problem
    return {
      listen,
      url: `http://${listen}/${this.#token === undefined ? '' : `#token=${this.#token}`}`,
      ...(this.#proxy && { proxyFile: this.#proxy.path }),
    }
  }

  async start({ files, createListener, routes, watch, warnings, undo }: ConsoleParts): Promise<void> {
    const { name, console: config, stateDirectory } = this.#config
    const { listen, auth, control } = config
    if (listen === undefined) return
    try {
      const saverOptions = {
        about: 'console-token',
        harm: 'the console secret is not saved and will change at the next start',
        warnings,
      }
      const keep: Keep = (write) => new Saver({ write, ...saverOptions }).save().catch(() => undefined)
      if (auth === 'token') this.#token = await loadOrCreateToken(files, stateDirectory, keep)
      else if (control) this.#proxy = await loadOrCreateProxySecret(files, stateDirectory, keep)
      const onProxy = (isProven: boolean): void => {
        if (isProven) warnings.clear('console-proxy-unverified')
        else if (this.#proxy !== undefined) warnings.raise('console-proxy-unverified', unprovenText(this.#proxy))
      }
      if (this.#proxy?.isNew === true) onProxy(false)
      // Load the server code only if the console is enabled.
      const { createConsoleServer } = await import('../interfaces/console/console-server.ts')
      const about = { name, version: VERSION }
      const server = createConsoleServer(createListener, {
        config: { ...config, listen },
        token: this.#token,
        proxySecret: this.#proxy?.secret,
        onProxy,
        about,
        routes,
        watch,
      })
      undo.add('console', () => server.stop())
      await server.start()
    } catch (error) {
      this.#problem = error
      warnings.raise('console-failed', error)
    }
  }
}

function unprovenText({ path }: ProxySecret): string {
  return (
    'the console is read-only because the reverse proxy has not sent the proxy secret; ' +
    `add this line next to proxy_pass in the proxy's configuration: include ${path};`
  )
}
