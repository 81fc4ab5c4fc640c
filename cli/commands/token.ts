/** `dpr token`: prints the token with which `dpr join` adds a node to this node's cluster. */
import { join } from 'node:path'
import { Command } from '@oclif/core'
import { linuxFiles } from '../../node/host/linux/files.ts'
import { CONTROL_SOCKET, controlGet } from '../../node/interfaces/api/control-client.ts'
import { loadConfig } from '../../node/base/config/config.ts'
import { isPrivateIpv4 } from '../../node/base/config/ipv4.ts'
import type { ConfigFile } from '../../node/base/config/keys.ts'
import { hostAddress } from '../../node/base/config/placeholder.ts'
import { withPort } from '../../node/base/config/values.ts'
import { NodeError } from '../../node/base/errors.ts'
import { withStoredDocument } from '../../node/features/configuration/document-file.ts'
import { readClusterKeys } from '../../node/features/members/cluster-keys.ts'
import type { PeerJson, StatusJson } from '../../node/base/schema/control-api.ts'
import { sharedSettings } from '../../node/features/members/join/shared-settings.ts'
import { encodeToken } from '../join/token.ts'
import { configFlags } from '../socket-flags.ts'

/** Maximum number of nodes that a token names as seeds. One reachable seed is enough, and tokens are kept for long. */
const SEED_NODES_MAX = 8

export default class Token extends Command {
  static override summary = 'Print a token with which dpr join adds a node to this cluster.'
  static override description =
    "The token contains the cluster key, the addresses of live nodes, and this node's services and cluster-wide " +
    'settings. It is as secret as the cluster key, works for any number of nodes, and never expires. Only a key ' +
    'rotation revokes it. It contains no hooks, check programs or credentials for DNS or floating IPs.'
  static override examples = ['<%= config.bin %> token', '<%= config.bin %> token | ssh root@203.0.113.8 dpr join']
  static override flags = configFlags

  override async run(): Promise<void> {
    const { flags } = await this.parse(Token)
    const config = withStoredDocument(linuxFiles, loadConfig({ file: flags.config, env: process.env, flags: {} }))
    if (config.kubernetes !== undefined) {
      throw new NodeError('E_USAGE', 'on Kubernetes, nodes join through the DaemonSet', {
        remedy: 'see docs/kubernetes.md',
      })
    }
    const { secret, fingerprints } = readClusterKeys(linuxFiles, config)
    const socket = flags.socket ?? join(config.runtimeDirectory, CONTROL_SOCKET)
    const { answerUnlessGone } = await import('../../node/daemon/stopped-host.ts')
    const status = await answerUnlessGone(() => controlGet<StatusJson>(socket, '/v1/status'))
    if (status !== undefined && !status.keys.some(({ fingerprint }) => fingerprint === fingerprints[0])) {
      throw new NodeError('E_USAGE', `the running daemon does not use the key in ${config.clusterKeyFile}`, {
        remedy: "run dpr node reload, or name the daemon's configuration with --config",
      })
    }
    const addresses = nodeAddresses(
      config,
      status === undefined ? [] : await controlGet<PeerJson[]>(socket, '/v1/peers'),
    )
    // Peers are assumed to use this node's gossip port. The configured seeds come with their own ports.
    const found = addresses.map((address) => withPort(address, config.gossip.port))
    const seeds = [...new Set([...found, ...config.gossip.seeds.slice(0, SEED_NODES_MAX)])]
    this.log(
      encodeToken({ from: config.name, key: Buffer.from(secret).toString('hex'), seeds, ...sharedSettings(config) }),
    )
    this.logToStderr(
      'This token contains the cluster key: keep it as secret as the key. It never expires. In cloud-init user data, ' +
        "it stays readable on the server and through the provider's metadata service.",
    )
    if (status === undefined) this.logToStderr('warning: no daemon runs on this node; start it before other nodes join')
    if (config.publishNodeAddress === true && addresses.every(isPrivateIpv4)) {
      this.logToStderr('Only private node IPs are known. From another network, run dpr join --seeds PUBLIC-ADDRESS.')
    }
  }
}

/** Returns the addresses of this node and of some live peers. */
function nodeAddresses(config: ConfigFile, peers: readonly PeerJson[]): string[] {
  const own = peers.find(({ self }) => self) ?? {
    address: config.reachedAt ?? hostAddress(config),
    ownAddresses: config.nodeAddressIpv6 === undefined ? [] : [config.nodeAddressIpv6],
  }
  return [own, ...peers.filter(({ self, status }) => !self && status === 'alive')]
    .slice(0, SEED_NODES_MAX)
    .flatMap(({ address, ownAddresses = [] }) => [address, ...ownAddresses])
}
