/**
 * Finds the files that would fail the daemon's next start, although the configuration is valid. The credentials of
 * providers, hooks and check programs are not among them, because a daemon starts without those. Changes nothing.
 */
import { parseIdentity } from '../../../gossip/members/identity.ts'
import type { ConfigFile } from '../../base/config/keys.ts'
import type { Files } from '../../host/files.ts'
import { serviceTableOf } from '../../state/services/table.ts'
import { checkedServices } from '../health/checks/checked-services.ts'
import { readClusterKeys, type ClusterKeys } from '../members/cluster-keys.ts'
import { readIdentity } from '../members/identity-file.ts'
import { readWireguardKey } from '../tunnels/wireguard/key-file.ts'
import { encryptionOf } from '../../base/config/encryption.ts'

/**
 * @param isShared whether a document is in force; a daemon then starts without the CA files
 * @throws the error that the start would throw
 */
export function checkStartFiles(files: Files, config: ConfigFile, isShared: boolean): ClusterKeys {
  const readSecret: Files['readSecret'] = (file) => files.readSecret({ ...file, isDryRun: true })
  const keys = readClusterKeys({ ...files, readSecret }, config)
  if (!isShared) checkedServices(files, config, serviceTableOf(config))
  const identity = readIdentity(readSecret, config.stateDirectory)
  // A node without an identity creates both keys.
  if (identity === undefined) return keys
  parseIdentity(identity)
  if (encryptionOf(config) !== 'none') readWireguardKey(config.stateDirectory, readSecret)
  return keys
}
