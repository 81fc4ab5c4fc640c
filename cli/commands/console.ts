/** `dpr console`: prints the URL of this node's web console. */
import { Command } from '@oclif/core'
import type { ConsoleAddressJson } from '../../node/base/schema/cluster-api.ts'
import { controlGet } from '../../node/interfaces/api/control-client.ts'
import { responseText } from '../output.ts'
import { socketFlags } from '../socket-flags.ts'

export default class Console extends Command {
  static override summary = "Print the web console's URL. Anyone with the URL can view the whole cluster."
  static override examples = ['<%= config.bin %> console']
  static override flags = socketFlags

  override async run(): Promise<void> {
    const { flags } = await this.parse(Console)
    const address = await controlGet<ConsoleAddressJson>(flags.socket, '/v1/console')
    this.log(responseText(address, flags.json, renderAddress))
  }
}

/** Formats the URL, plus instructions for an SSH tunnel or a reverse proxy where they apply. */
export function renderAddress({ url, listen, proxyFile }: ConsoleAddressJson): string {
  const isNear = /^(?:127\.|\[::1\])/u.test(listen)
  const port = listen.slice(listen.lastIndexOf(':') + 1)
  return [
    url,
    ...(isNear ? [`For remote access, open an SSH tunnel first: ssh -N -L ${port}:${listen} THIS-HOST`] : []),
    ...(proxyFile === undefined
      ? []
      : [`To allow draining from the console, add this next to proxy_pass in nginx:\n\n    include ${proxyFile};`]),
  ].join('\n\n')
}
