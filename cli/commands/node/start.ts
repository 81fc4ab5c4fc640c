/** `dpr node start`: runs the daemon in the foreground. */
import { flushCompileCache } from 'node:module'
import { Command, Flags } from '@oclif/core'
import type { ConfigFile } from '../../../node/base/config/keys.ts'
import type { EarlyStart } from '../../../node/daemon/start/early-start.ts'
import type { EarlyHost } from '../../../node/host/host.ts'
import { overrideFlags, overrideValues } from '../../override-flags.ts'

/**
 * Size of the slabs from which Node.js cuts small buffers. Each long-lived buffer keeps its whole slab, and slabs of the
 * default 64 KiB are in use for so long that only a full garbage collection frees them.
 */
const BUFFER_POOL_BYTES = 4_096

export default class NodeStart extends Command {
  static override summary = 'Run the daemon in the foreground.'
  static override description =
    'Environment variables override the configuration file, and flags override both. On SIGINT, or on SIGTERM ' +
    'without a supervisor, the daemon drains its connections and reverts its changes to the host. Under a ' +
    'supervisor, SIGTERM means a restart, and the host keeps serving. On SIGHUP, the daemon reloads its ' +
    'configuration, or exits if it was started from a terminal.'
  static override examples = ['<%= config.bin %> node start', '<%= config.bin %> node start --config ./h1.yaml']
  static override flags = {
    config: Flags.string({ summary: 'configuration file [env: DPR_CONFIG]', helpValue: 'PATH' }),
    supervised: Flags.boolean({
      summary:
        'a supervisor restarts the daemon when it exits [env: DPR_SUPERVISED; default: on if NOTIFY_SOCKET is set]',
      allowNo: true,
    }),
    ...overrideFlags('start'),
  }

  #hasLists = false

  override async catch(error: Error): Promise<never> {
    if (this.#hasLists) {
      const { LISTS_HOLD } = await import('../../../node/host/linux/access-table.ts')
      this.logToStderr(`dpr: ${LISTS_HOLD}`)
    }
    throw error
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeStart)
    // Raise the scheduling priority first, because loading the other modules takes seconds on a busy host.
    const { raisePriority } = await import('../../../node/host/process/priority.ts')
    raisePriority()
    const { lowerOomScore, unprotectWhileLeaking } = await import('../../../node/host/process/oom-score.ts')
    lowerOomScore()
    unprotectWhileLeaking()
    Buffer.poolSize = BUFFER_POOL_BYTES
    const { configFileOf, loadConfig, loadValidSections } = await import('../../../node/base/config/config.ts')
    const [file, overrides] = [flags.config ?? configFileOf(process.env), overrideValues('start', flags)]
    let config: ConfigFile | undefined, host: EarlyHost, early: EarlyStart | undefined
    try {
      config = loadConfig({ file, env: process.env, flags: overrides })
      const { stopListingRules } = await import('../../../node/base/config/wireguard-device.ts')
      stopListingRules()
      // Start forwarding packets before the rest of the daemon is loaded. The previous daemon's lists still hold.
      const { startEarly } = await import('../../../node/daemon/start/early-start.ts')
      const { earlyLinuxHost } = await import('../../../node/host/linux/early-host.ts')
      host = earlyLinuxHost()
      early = await startEarly(host, config)
    } finally {
      const { installAccessLists } = await import('../../../node/daemon/start/early-access.ts')
      const found = config ? { valid: config } : { broken: loadValidSections(file, process.env, overrides) }
      this.#hasLists = await installAccessLists(found, (text) => this.logToStderr(`dpr: ${text}`), early !== undefined)
    }
    const { isSupervised } = await import('../../../node/host/process/exits.ts')
    const { upgradeUnits } = await import('../../../node/host/boot/unit-upgrade.ts')
    upgradeUnits(config, file, process.env['DPR_CALLED_AS'] ?? '', this.#hasLists).catch((error: Error) =>
      this.warn(`cannot upgrade the systemd units: ${error.message}`),
    )
    const { configReader } = await import('../../../node/base/config/config-reader.ts')
    const { runDaemon } = await import('../../../node/daemon/daemon.ts')
    const { linuxHost } = await import('../../../node/host/linux/linux-host.ts')
    // Node.js keeps a copy of all compiled code in memory until it has written the compile cache.
    flushCompileCache()
    const source = { path: file, read: configReader(file, process.env, overrides) }
    const code = await runDaemon(linuxHost(host), config, source, isSupervised(process.env, flags.supervised), early)
    // Exit explicitly, because libp2p leaves a timer running. Waiting for the timer would delay a restart by a second.
    process.exit(code)
  }
}
