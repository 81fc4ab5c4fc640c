/** `dpr token`: creates a token with which `dpr join` adds nodes to this node's cluster. */
import { Command, Flags } from '@oclif/core'
import { isPrivateIpv4 } from '../../node/base/config/ip.ts'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { controlGet, controlPost } from '../../node/interfaces/api/control-client.ts'
import { NodeError } from '../../node/base/errors.ts'
import { readClusterKeys } from '../../node/features/members/cluster-keys.ts'
import { refuseOnKubernetes } from '../../node/features/members/join/token-store.ts'
import { decodeToken } from '../../node/features/members/join/token.ts'
import type { StatusJson } from '../../node/base/schema/control-api.ts'
import { TOKEN_TTL_MS_DEFAULT, type NewTokenJson } from '../../node/base/schema/token-api.ts'
import { configAt, timeText, tokenFlags, withTokens } from '../join/token-command.ts'
import { responseText } from '../output.ts'
import { milliseconds } from '../quantities.ts'

export default class Token extends Command {
  static override summary = 'Create a token with which dpr join adds nodes to this cluster.'
  static override description =
    "dpr join exchanges the token at this node's gossip port for the cluster key and the current settings. The token " +
    'works for any number of nodes until it expires, is revoked, or the cluster key is rotated. Keep it secret until then.'
  static override examples = [
    '<%= config.bin %> token',
    '<%= config.bin %> token --ttl 10min | ssh root@203.0.113.8 dpr join',
  ]
  static override flags = {
    ttl: Flags.string({
      summary: 'how long the token is valid, from 1s to 365d, or 0 for no expiry (default: 24h)',
      helpValue: 'DURATION',
    }),
    ...tokenFlags,
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(Token)
    const ttlMs = ttlOf(flags.ttl)
    const config = configAt(flags)
    refuseOnKubernetes(config)
    const [fingerprint] = readClusterKeys(linuxFiles, config).fingerprints
    const created = await withTokens(
      flags,
      async (socket) => {
        const { keys } = await controlGet<StatusJson>(socket, '/v1/status')
        if (keys[0]?.fingerprint === fingerprint)
          return controlPost<NewTokenJson>(socket, '/v1/tokens/create', { ttlMs })
        throw new NodeError('E_USAGE', `the running daemon does not use the key in ${config.clusterKeyFile}`, {
          remedy: "run dpr node reload, or name the daemon's configuration with --config",
        })
      },
      async (store) => {
        const issued = await store.issue(config, ttlMs)
        this.logToStderr('warning: no daemon runs on this node; start it before other nodes join')
        return issued
      },
    )
    const { id, token, expiresAtMs } = created
    this.log(responseText(created, flags.json, () => token))
    const expiry = expiresAtMs === null ? 'never expires' : `expires at ${timeText(expiresAtMs)}`
    this.logToStderr(`This token is secret, and ${expiry}. To revoke it, run: dpr token revoke ${id}`)
    if (config.publishNodeAddress === true && decodeToken(token).addresses.every(isPrivateIpv4)) {
      this.logToStderr('Only private node IPs are known. From another network, run dpr join --seeds PUBLIC-ADDRESS.')
    }
  }
}

/** Only a plain `0` means no expiry, so that a computed `0s` does not. */
function ttlOf(text: string | undefined): number {
  if (text === undefined) return TOKEN_TTL_MS_DEFAULT
  return text === '0' ? 0 : Math.max(1, milliseconds('ttl', text))
}
