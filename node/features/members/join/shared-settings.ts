/**
 * Selects the settings that a joining node takes from the cluster. Programs, credentials and everything that describes
 * one host stay behind. Both the issuer and `dpr join` apply this selection, so no issuer can install a program. Pure.
 */
import { valueAt } from '../../../base/config/tree.ts'
import type { ConfigFile } from '../../../base/config/keys.ts'
import { isPrivateCheck } from '../../../base/config/named-checks.ts'
import { defaultTunnels } from '../../../base/config/tunnels.ts'
import { withoutDefaults, writtenKeys, type Tree } from '../../../base/config/written-keys.ts'

type ServiceEntry = ConfigFile['services'][number]

/** Whether each top-level key is shared, or which of its nested keys are. */
const SHARED: Readonly<Record<keyof ConfigFile, boolean | readonly string[]>> = {
  gossip: ['port', 'mdns', 'preset', 'allow'],
  operatorKeys: true,
  publishedRanges: true,
  publishNodeAddress: true,
  anycast: true,
  floatingIps: ['provider', 'addresses', 'region', 'credentials', 'readsPerHour', 'moveTimeoutMs'],
  services: true,
  policy: true,
  load: true,
  addressing: true,
  encryption: true,
  tunnels: true,
  wireguard: ['port'],
  resetAfterMs: true,
  localClients: true,
  nopreempt: true,
  exits: true,
  name: false,
  labels: false,
  checks: false,
  nodeAddress: false,
  nodeAddressIpv6: false,
  reachedAt: false,
  privateAddress: false,
  clusterKeyFile: false,
  published: false,
  kubernetes: false,
  docker: false,
  datapath: false,
  attachments: false,
  capacity: false,
  stateDirectory: false,
  runtimeDirectory: false,
  hooks: false,
  names: false,
  metrics: false,
  console: false,
  log: false,
}

/** Keys that are not shared although the new node may need them, each with what to add. */
const TO_ADD: Readonly<Record<string, string>> = {
  'hooks.announce': 'install the program and set the key, so that VIPs can fail over to this node',
  'hooks.release': 'install the program and set the key',
  'hooks.notifyMaster': 'install the program and set the key',
  'hooks.notifyBackup': 'install the program and set the key',
  'hooks.failover': 'set it to majority together with hooks.announce; it must be the same on every node',
  'hooks.names': 'install the program and set the key, so that this node can update DNS too',
  names: 'copy the section and its credentials file, so that this node can update DNS too',
  'floatingIps.anchors': "set this host's anchors",
  'floatingIps.hook': 'install the program and set the key',
  'floatingIps.endpoint': "set the URL at which this host reaches the provider's API",
  'floatingIps.server': "set this host's id at the provider",
  'gossip.otherClusterKeyFiles': 'a key rotation is in progress; copy the other keys, or this node will be locked out',
  'load.url': 'set load.source: http with a URL for this host; until then, this node counts flows',
  attachments: "list this host's interfaces, with the same segment names",
  'docker.socket': "set it if this host's Docker or Podman socket is not at the usual path",
  'metrics.listen': 'set it if Prometheus should scrape this node',
}

const LOOPBACK = /^(?:localhost|127(?:\.\d+){3}|\[::1\])$/u

export interface SharedSettings {
  /** Part of a configuration file, without default values. */
  settings: Tree
  /** The keys of `TO_ADD` that the configuration sets. */
  omitted: string[]
}

/** @param hasCaFile whether the new node has a CA file; a check is left out if its file is absent */
export function sharedSettings(config: ConfigFile, hasCaFile = (_path: string): boolean => true): SharedSettings {
  const isLoadShared = isLocalUrl(config.load.url)
  const safe: Tree = {
    ...config,
    tunnels: config.tunnels === defaultTunnels({ ...config, reachedAt: undefined }) ? undefined : config.tunnels,
    services: config.services.map((service) => withSharedCheck(withoutDefaultName(service), config, hasCaFile)),
    load: isLoadShared ? config.load : { source: 'flows', fullAt: config.load.fullAtFlows },
  }
  const picked = Object.entries(SHARED).flatMap(([key, shared]) => {
    if (typeof shared === 'boolean') return shared ? [[key, safe[key]]] : []
    return [[key, Object.fromEntries(shared.map((inner) => [inner, valueAt(safe, [key, inner])]))]]
  })
  const isOmitted = (key: string): boolean =>
    key === 'load.url' ? !isLoadShared : withoutDefaults(valueAt(config, key.split('.')), key) !== undefined
  return {
    settings: writtenKeys(Object.fromEntries(picked)),
    omitted: Object.keys(TO_ADD).filter(isOmitted),
  }
}

/** Describes what to add for an omitted key. A newer version may name keys that this version does not list. */
export function additionText(key: string): string {
  return `${key}: ${Object.hasOwn(TO_ADD, key) ? TO_ADD[key]! : 'set it for this host'}`
}

/** A load URL is shared only if it means each node's own server, and has no password or query string. */
function isLocalUrl(url: string | undefined): boolean {
  if (url === undefined) return true
  const { hostname, username, password, search } = new URL(url)
  return LOOPBACK.test(hostname) && username + password + search === ''
}

/** A service of which this node applies only some ports carries its default name, which a file cannot have. */
function withoutDefaultName(service: ServiceEntry): ServiceEntry {
  return service.name?.includes('/') ? { ...service, name: undefined } : service
}

function withSharedCheck(service: ServiceEntry, config: ConfigFile, hasCaFile: (path: string) => boolean): object {
  const { check } = service
  if (check === undefined) return service
  if (isPrivateCheck(check, config) || (check.ca !== undefined && !hasCaFile(check.ca))) {
    return { ...service, check: { type: 'missing' } }
  }
  // A web check takes its default host name from `names`, which is not shared.
  const siteName = check.type === 'web' ? config.names?.records.find((name) => !name.startsWith('*')) : undefined
  return { ...service, check: { ...check, host: check.host ?? siteName } }
}
