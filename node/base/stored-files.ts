/**
 * The files that the daemon stores and later trusts, by lifetime. The ownership checks and the commands that leave a
 * cluster follow this table. Logs, and markers that only cause a cleanup or a stricter start, are not listed.
 */
export const STORED_FILES = {
  /** In the state directory, for the life of the node. Their owner is checked when they are read. */
  secret: ['identity.key', 'wireguard.key', 'console.token', 'console-proxy.conf'],
  /** In the state directory, for the life of the node. */
  node: ['incarnation.json', 'kubernetes.json', 'reached-at.json'],
  /** In the state directory, until the node is removed or joins another cluster. */
  cluster: [
    'access.json',
    'bans-recent.json',
    'bans.json',
    'cluster.json',
    'deploy-grant.json',
    'deploy.json',
    'document-copy.json',
    'document.json',
    'encryption.json',
    'hash-key.json',
    'join-tokens.json',
    'joined.json',
    'kept-defaults.json',
    'key-rotation.json',
    'lost-services.yaml',
    'members.json',
    'passed-checks.json',
    'replaced-services.json',
    'responses.json',
    'settings.json',
    'vips.json',
    'weights.json',
  ],
  /** In the runtime directory, at most until the host reboots. */
  boot: [
    'access.nft',
    'connections.json',
    'control.sock',
    'datapath.bin',
    'drained.json',
    'floating-ips.json',
    'host.json',
    'host.lock',
    'indices.json',
    'pinned-clients.json',
    'restarts.json',
    'served.json',
    'sessions.b64',
    'verdicts.json',
  ],
} as const
