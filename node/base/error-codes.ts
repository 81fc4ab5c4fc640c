/**
 * Table of all errors that `dpr` can exit with, each with its exit code, meaning and remedy. It includes the error
 * codes of the other top-level folders, because their errors also reach the command line. `npm run reference` generates
 * docs/reference/errors.md from it, with one table per group.
 *
 * Exit codes are stable. 1 means a bug in DPR. 126 and above are reserved for the shell (not executable, killed by a
 * signal).
 */

export interface ErrorCodeEntry {
  exitCode: number
  /** One sentence that explains the code. */
  meaning: string
  /** Default remedy, used if the error has no more specific one. */
  remedy: string
}

export const ERROR_GROUPS = {
  program: {
    E_INTERNAL: {
      exitCode: 1,
      meaning: 'Internal error. This is a bug in DPR.',
      remedy: 'run the command again with DPR_DEBUG=1 and report the output',
    },
    E_USAGE: {
      exitCode: 2,
      meaning: 'The command line contains an unknown or invalid command, flag or argument.',
      remedy: 'see dpr --help',
    },
    E_CONFIG_MISSING: {
      exitCode: 3,
      meaning: 'The configuration file does not exist or cannot be read.',
      remedy: 'create one with dpr init, or set its path with --config or DPR_CONFIG',
    },
    E_CONFIG_INVALID: {
      exitCode: 4,
      meaning: 'The configuration is invalid. Each problem is printed on its own line.',
      remedy: 'correct the key; see docs/reference/config.md',
    },
    E_ADDRESS_NOT_LOCAL: {
      exitCode: 5,
      meaning: 'The node IP (`nodeAddress`) is not assigned to any interface on this host.',
      remedy: 'set nodeAddress to an address of this host, or add the address to an interface',
    },
    E_INTERFACE_UNKNOWN: {
      exitCode: 6,
      meaning:
        'The `attachments` do not match this host: an interface is missing or has no IPv4 address, ' +
        'no interface has the node IP, or an interface without an Ethernet header cannot serve an address.',
      remedy: 'specify an interface that has an IPv4 address in `ip address`',
    },
    E_HOST_FACTS: {
      exitCode: 7,
      meaning: 'Host information cannot be read from /proc.',
      remedy: 'mount /proc',
    },
    E_PACKAGES_MISSING: {
      exitCode: 48,
      meaning: 'A required npm package is not installed. In a git clone, install the packages again after each update.',
      remedy: 'run npm ci --omit=dev in the directory of the clone',
    },
    E_NODE_MISSING: {
      exitCode: 55,
      meaning: 'This installation includes no Node.js for this platform, and the host has no Node.js 26 or later.',
      remedy: 'install the DPR package for this CPU architecture on a glibc-based distribution',
    },
  },
  exits: {
    E_DRAIN_LAST: {
      exitCode: 50,
      meaning: 'This node cannot be drained because it is the last healthy node of a service.',
      remedy:
        'bring another node of the service into service first, or use --force to drain this node anyway; ' +
        'stopping its server then causes an outage',
    },
    E_DRAIN_TIMEOUT: {
      exitCode: 51,
      meaning: 'A drain or a deploy timed out while it waited for connections, or another command canceled the drain.',
      remedy: 'keep waiting with dpr node drain, cancel with dpr node undrain, or stop the daemon with dpr node stop',
    },
    E_DEPLOY_COMMAND: {
      exitCode: 100,
      meaning: 'The command of a deploy failed. The node stays drained and blocks deploys on other nodes.',
      remedy:
        'this node stays drained and blocks other deploys: repair it with dpr node deploy, or run dpr node undrain once its servers work',
    },
    E_DEPLOY_UNHEALTHY: {
      exitCode: 101,
      meaning:
        'The command of a deploy succeeded, but the node did not become healthy. The node stays drained and blocks ' +
        'deploys on other nodes.',
      remedy:
        'this node stays drained and blocks other deploys: repair it with dpr node deploy, or run dpr node undrain once its servers work',
    },
    E_DEPLOY_BLOCKED: {
      exitCode: 102,
      meaning: 'The deploy did not start, because a deploy on another node has failed.',
      remedy: 'repair that node with dpr node deploy, or run dpr node undrain on it once its servers work',
    },
    E_DEPLOY_NO_MAJORITY: {
      exitCode: 103,
      meaning: 'The deploy did not start, because this node reaches no majority of the nodes.',
      remedy:
        'check dpr peers, and start or reconnect the missing nodes; they may be deploying, so run dpr peers forget ' +
        'only for nodes that are switched off for good',
    },
    E_CHECK_UNVERIFIED: {
      exitCode: 121,
      meaning:
        'The web server answers like a proxy without a route, so dpr init wrote nothing, or a deploy did not start.',
      remedy: "give the site's name with dpr init --host, or set the check's host and path",
    },
    E_DEPLOY_BUSY: {
      exitCode: 104,
      meaning: 'The deploy did not start, because another deploy or its command is still running on this node.',
      remedy: 'wait until it ends; if its dpr node deploy was killed, that takes 15 s',
    },
    E_DEPLOY_CANCELED: {
      exitCode: 105,
      meaning: 'A signal canceled the deploy before its command, or the node was undrained during the deploy.',
      remedy: 'check the node with dpr status, then deploy again',
    },
    E_STOP_CUT: {
      exitCode: 52,
      meaning: 'The daemon stopped, but dropped connections that did not finish in time.',
      remedy: 'next time use a longer --timeout, or drain the node first',
    },
    E_LISTS_NOT_HELD: {
      exitCode: 122,
      meaning: 'The node was not stopped, because its access lists are missing from nftables and cannot be installed.',
      remedy: 'fix the cause, or stop the servers on this host and run dpr node stop --lift-access-lists',
    },
    E_STOPPING: {
      exitCode: 53,
      meaning: 'The daemon is stopping and no longer accepts this request.',
      remedy: 'wait until the daemon has exited, then start it again',
    },
    E_RELOAD_PARTIAL: {
      exitCode: 54,
      meaning: 'The configuration was reloaded, but some changed keys take effect only after a restart.',
      remedy: 'restart the daemon when convenient; under a supervisor such as systemd, connections survive a restart',
    },
    E_SERVICES_SHARED: {
      exitCode: 112,
      meaning: 'Nothing was reloaded, because `services` was edited in the file while a shared document is in force.',
      remedy:
        'make the change with dpr config apply; then undo the edit, or replace services in the file by the output of dpr config show',
    },
  },
  host: {
    E_NOT_ROOT: {
      exitCode: 8,
      meaning: 'The daemon lacks the privileges to change network devices, addresses and filters.',
      remedy: 'run it as root or with CAP_NET_ADMIN and CAP_NET_RAW',
    },
    E_NO_TUN: {
      exitCode: 9,
      meaning: 'The TUN/TAP driver (/dev/net/tun) is missing or not accessible.',
      remedy: 'load it with modprobe tun, or give the container the device /dev/net/tun',
    },
    E_TOOL_MISSING_IP: {
      exitCode: 10,
      meaning: 'The command `ip` is missing.',
      remedy: 'install iproute2',
    },
    E_TOOL_MISSING_TC: {
      exitCode: 11,
      meaning: 'The command `tc` is missing.',
      remedy: 'install iproute2 (some distributions package tc separately as iproute2-tc or iproute-tc)',
    },
    E_TOOL_MISSING_NFT: {
      exitCode: 12,
      meaning: 'The command `nft` is missing.',
      remedy: 'install nftables',
    },
    E_TOOL_MISSING_WG: {
      exitCode: 81,
      meaning: 'Encryption is configured, but the command `wg` is missing.',
      remedy: 'install wireguard-tools, or set encryption to none on a trusted network',
    },
    E_TOOL_MISSING_WIREGUARD_GO: {
      exitCode: 82,
      meaning: 'Encryption is configured, but this host has neither the WireGuard kernel module nor wireguard-go.',
      remedy:
        'load the kernel module (modprobe wireguard), install wireguard-go, or set encryption to none on a trusted network',
    },
    E_WIREGUARD: {
      exitCode: 83,
      meaning: 'WireGuard is available, but the WireGuard device cannot be configured.',
      remedy: 'check the wireguard section of the configuration',
    },
    E_WIREGUARD_KEY: {
      exitCode: 84,
      meaning: "This node's WireGuard key file is invalid or readable by other users.",
      remedy: 'restore the file with mode 0600, or delete it to generate a new key at the next start',
    },
    E_FILE_EXISTS: {
      exitCode: 23,
      meaning: 'The output file already exists.',
      remedy: 'move the file away, or overwrite it with --force',
    },
    E_FILE_UNWRITABLE: {
      exitCode: 24,
      meaning: 'A file or directory cannot be written.',
      remedy: 'check its owner and permissions, and the free space on the file system',
    },
    E_INTERFACE_GONE: {
      exitCode: 25,
      meaning: 'A network interface has disappeared or was replaced by another with the same name.',
      remedy: 'restore the interface and restart the daemon, or correct attachments in the configuration',
    },
    E_HOST_COMMAND: {
      exitCode: 26,
      meaning: 'An ip, tc, nft or wg command failed. The message includes its output.',
      remedy: 'run the command manually for details',
    },
    E_NO_IPV6: {
      exitCode: 86,
      meaning: 'The cluster has an IPv6 VIP, but IPv6 is disabled on this host.',
      remedy:
        'enable IPv6 (boot without ipv6.disable=1, and set the sysctl disable_ipv6 to 0 on lo and on the interfaces ' +
        "in attachments), or remove the IPv6 prefixes from this node's publishedRanges",
    },
    E_SYSCTL: {
      exitCode: 27,
      meaning: 'A sysctl under /proc/sys/net cannot be read or written.',
      remedy: 'mount /proc/sys writable and run as root',
    },
    E_JOURNAL: {
      exitCode: 28,
      meaning: 'The journal of host changes in the runtime directory cannot be read or written.',
      remedy: 'check the owner, permissions and free space of runtimeDirectory',
    },
    E_FILTER_TAKEN: {
      exitCode: 29,
      meaning: "Another program's tc filter uses a priority (pref) that DPR needs.",
      remedy: 'move that filter to another priority',
    },
    E_HOST_BUSY: {
      exitCode: 30,
      meaning: "Another DPR daemon is already handling this host's traffic.",
      remedy: 'stop that daemon first',
    },
    E_OLD_RELEASE: {
      exitCode: 113,
      meaning: 'The host has the daemon, eBPF programs or journal of a release before 0.4.0. They were left in place.',
      remedy: 'run dpr node stop on every node, or reboot it; then install this version and start the daemons',
    },
    E_GUARD: {
      exitCode: 31,
      meaning: 'The guard process, which makes the host fail open if the daemon dies, cannot be started.',
      remedy:
        'fix the reported cause; DPR does not run without the guard, because a daemon crash would blackhole traffic',
    },
    E_HOST_PLAN: {
      exitCode: 32,
      meaning: "An interface, MAC address or IP address in the host's network setup is invalid.",
      remedy: 'check nodeAddress, published and attachments against `ip address`',
    },
    E_ENGINE: {
      exitCode: 33,
      meaning: 'A device, socket or system call failed in the datapath.',
      remedy: "check the preceding lines in the daemon's log",
    },
    E_NO_BPF: {
      exitCode: 34,
      meaning: 'An eBPF program or map cannot be loaded, used or removed.',
      remedy: 'fix the reported cause, or set datapath.engine to auto to fall back to the TUN datapath',
    },
    E_HOST_UNFIT: {
      exitCode: 47,
      meaning:
        'According to dpr doctor, the daemon would not start or work on this host, or a path between nodes fails.',
      remedy: 'apply the fixes that dpr doctor lists',
    },
    E_NO_LIBBPF: {
      exitCode: 46,
      meaning: "The eBPF datapath needs libbpf, but neither the system's copy nor the bundled one can be loaded.",
      remedy: 'install libelf and zlib (Debian, Ubuntu: apt install libelf1 zlib1g), or set datapath.engine to auto',
    },
    E_SOCKET_TABLE: {
      exitCode: 45,
      meaning:
        "The kernel's TCP sockets cannot be listed. Until this is fixed, local flow counts and entries are inaccurate.",
      remedy: 'fix the reported kernel error; a starting daemon exits, and a running daemon retries every second',
    },
    E_LINK_TABLE: {
      exitCode: 49,
      meaning: 'Interfaces and addresses cannot be read over rtnetlink.',
      remedy:
        'fix the reported kernel error; a starting daemon exits, and a running daemon keeps its last data and retries',
    },
  },
  identity: {
    E_CLUSTER_KEY_MISSING: {
      exitCode: 13,
      meaning: 'The cluster key file does not exist or cannot be read.',
      remedy: 'copy it from another node; only for a new cluster, generate it with dpr init or dpr init --key-only',
    },
    E_CLUSTER_KEY_INVALID: {
      exitCode: 14,
      meaning: 'The cluster key file does not contain a valid key.',
      remedy: 'copy it again from another node',
    },
    E_CLUSTER_KEY_EXPOSED: {
      exitCode: 15,
      meaning: "The cluster key file is readable by users other than root and the daemon's user.",
      remedy:
        "chmod 600 the file and chown it to the daemon's user; if the key may have leaked, rotate the cluster key",
    },
    E_ROTATION_REFUSED: {
      exitCode: 106,
      meaning: 'A node cannot take part in a rotation of the cluster key. The command has changed nothing.',
      remedy: 'nothing was changed; fix the node, or rotate by hand as in docs/cluster-key.md',
    },
    E_ROTATION_WAITING: {
      exitCode: 107,
      meaning: 'The old cluster key is not retired, because a node is away or has just joined.',
      remedy: 'repeat the command when the nodes are up or forgotten (dpr peers forget), or lock them out with --force',
    },
    E_ROTATION_FAILED: {
      exitCode: 108,
      meaning: 'A step of a cluster key rotation has failed. The nodes stay connected.',
      remedy: 'fix the cause, and repeat the command to finish the rotation',
    },
    E_CLUSTER_KEY_REFUSED: {
      exitCode: 16,
      meaning: 'All reachable seed nodes rejected this cluster key.',
      remedy: 'copy the cluster key file from a node of the cluster, or correct gossip.seeds',
    },
    E_PEER_TOO_OLD: {
      exitCode: 114,
      meaning: 'The node does not start, because a live peer runs release 0.3.0 or older.',
      remedy: 'stop all nodes with dpr node stop, install this version on each, and start them',
    },
    E_OPERATOR_KEY: {
      exitCode: 94,
      meaning: 'The operator key is missing, invalid or readable by other users, or a node does not trust it.',
      remedy:
        'run the command on the node that has operator.key, or pass --key; docs/operator-key.md shows how to create a key',
    },
    E_DOCUMENT_UNTRUSTED: {
      exitCode: 59,
      meaning: "A new node does not serve, because it does not trust the operator key of its peers' shared document.",
      remedy: 'run dpr token on a node of the cluster, and dpr join with that token on this host',
    },
    E_DOCUMENT_REFUSED: {
      exitCode: 109,
      meaning: 'The shared document has a wrong signature, is too large, or does not follow the version in force.',
      remedy: 'nothing has changed; check dpr config show, then run dpr config apply again',
    },
    E_NAMES_KEY: {
      exitCode: 89,
      meaning:
        'The DNS credentials file (`names.keyFile`) is missing, readable by other users, ' +
        'or does not contain exactly one valid key. With `credentials: instance-role`, AWS supplies no credentials.',
      remedy: 'save the credentials in names.keyFile, with mode 0600; see docs/dns-providers.md',
    },
    E_PROVIDER_KEY: {
      exitCode: 92,
      meaning:
        'The credentials file for floating IPs (`floatingIps.keyFile`) is missing, readable by other users, ' +
        'or does not contain exactly one valid key. With `credentials: instance-role`, AWS supplies no credentials.',
      remedy: 'save the credentials in floatingIps.keyFile, with mode 0600; see docs/floating-ips.md',
    },
    E_IDENTITY_INVALID: {
      exitCode: 17,
      meaning: "This node's identity file is empty, too large, or readable by other users.",
      remedy:
        'restore the file with mode 0600, or delete it to join with a new node id, which gossip.allow must list if set',
    },
    E_ALREADY_RUNNING: {
      exitCode: 19,
      meaning: 'Another daemon is already running on this host or listening on the control socket.',
      remedy: 'use the running daemon (dpr status), or stop it first',
    },
  },
  gossip: {
    E_GOSSIP_PORT_IN_USE: {
      exitCode: 18,
      meaning: 'Another process is listening on the gossip port.',
      remedy: 'choose another gossip.port, or stop that process if it is not needed (ss -ltnp shows it)',
    },
    E_GOSSIP_ADDRESS_UNAVAILABLE: {
      exitCode: 35,
      meaning: 'Gossip cannot listen on the node IP because the address is not assigned to this host.',
      remedy: 'add the address to an interface, or correct nodeAddress',
    },
    E_GOSSIP_LISTEN: {
      exitCode: 36,
      meaning: 'Gossip cannot listen on the node IP and gossip port, although the address exists and the port is free.',
      remedy: 'fix the reported cause, or try another gossip.port',
    },
    E_GOSSIP_CLUSTER_KEY: {
      exitCode: 37,
      meaning: 'Gossip was given an invalid cluster key.',
      remedy: 'copy the cluster key file again from another node',
    },
    E_GOSSIP_IDENTITY: {
      exitCode: 38,
      meaning: 'The identity file does not contain a libp2p private key.',
      remedy:
        'restore identity.key in stateDirectory, or delete it to join with a new node id, which gossip.allow must list if set',
    },
    E_GOSSIP_SEED: {
      exitCode: 39,
      meaning: 'A seed is not of the form ADDRESS:PORT.',
      remedy: 'correct gossip.seeds',
    },
    E_GOSSIP_FACTS: {
      exitCode: 40,
      meaning: "A field in this node's gossip record is invalid or too long.",
      remedy: 'correct or shorten the reported field in the configuration',
    },
    E_GOSSIP_CONFIG: {
      exitCode: 41,
      meaning: 'The failure detection settings are inconsistent.',
      remedy: 'change the reported setting to stay within its limit',
    },
    E_METRICS_LISTEN: {
      exitCode: 44,
      meaning: 'The metrics server cannot listen on metrics.listen: the port is in use or the address is not local.',
      remedy:
        'choose another port or address for metrics.listen, or remove the key and read metrics from the control socket',
    },
    E_NAMES_SERVER: {
      exitCode: 90,
      meaning: 'The DNS server or provider is unreachable, or did not make a change.',
      remedy: 'check the response in the message; see docs/dns-providers.md',
    },
    E_PROVIDER_API: {
      exitCode: 93,
      meaning: "The provider's API or the hook is unreachable, or did not read or move a floating IP.",
      remedy: 'check the response in the message; see docs/floating-ips.md',
    },
    E_CONSOLE_LISTEN: {
      exitCode: 87,
      meaning: 'The console cannot listen on console.listen: the port is in use or the address is not local.',
      remedy: 'choose another port for console.listen, or remove the key',
    },
    E_CONSOLE_TOKEN: {
      exitCode: 88,
      meaning: "The console's token file or proxy secret file exists but cannot be used.",
      remedy: 'delete console.token or console-proxy.conf in stateDirectory; the next start generates a new one',
    },
    E_POLICY_SETTINGS: {
      exitCode: 42,
      meaning: 'A policy setting is out of range.',
      remedy: 'correct the key in the policy section',
    },
    E_POLICY_VIEW: {
      exitCode: 43,
      meaning: 'The policy received a cluster view that does not include this node. This is a bug in DPR.',
      remedy: 'run the command again with DPR_DEBUG=1 and report the output',
    },
    E_POLICY_DISTURBS: {
      exitCode: 76,
      meaning: 'This policy change would break connections that the `hash` policy has redirected.',
      remedy: 'repeat with --force at a time of low traffic',
    },
    E_GOSSIP_SETTING: {
      exitCode: 75,
      meaning: 'A cluster-wide setting cannot be written.',
      remedy: 'stay within the reported limit',
    },
  },
  members: {
    E_TOKEN_INVALID: {
      exitCode: 115,
      meaning: 'The join token is truncated, damaged or from another version.',
      remedy: 'copy the whole output of dpr token again',
    },
    E_TOKEN_REFUSED: {
      exitCode: 56,
      meaning: 'The join token has expired, was revoked, or is unknown at the address of its issuer.',
      remedy: 'nothing was written; create a new token with dpr token',
    },
    E_TOKEN_NOT_REVOKED: {
      exitCode: 57,
      meaning: 'No node has confirmed the revocation of the join token: its issuer is away, or the id is unknown.',
      remedy: 'repeat the command on the issuer, which needs no daemon for it, or rotate the cluster key',
    },
    E_JOIN_UNREACHABLE: {
      exitCode: 116,
      meaning: 'The issuer of the join token, or every seed, did not respond in time. Nothing was written.',
      remedy: 'check that the daemon runs there and that the gossip port is open, or name another address with --seeds',
    },
    E_JOIN_OTHER_CLUSTER: {
      exitCode: 117,
      meaning: 'This host already has the key of another cluster than the join token names, or runs another daemon.',
      remedy: 'to leave that cluster, run dpr node remove, then dpr join again',
    },
    E_JOIN_START: {
      exitCode: 118,
      meaning: 'The configuration exists, but dpr join could not start the daemon.',
      remedy: 'fix the reported cause, and run dpr join again',
    },
    E_JOIN_INCOMPLETE: {
      exitCode: 119,
      meaning: 'The daemon was started, but the node does not yet serve all its services in the cluster.',
      remedy: 'fix the reported causes; the daemon keeps running',
    },
    E_NOT_SETTLED: {
      exitCode: 120,
      meaning: 'The timeout of `dpr status --wait` has expired. Each line names what is pending, and on which nodes.',
      remedy: 'check the daemon log, or raise --timeout',
    },
    E_PEER_UNKNOWN: {
      exitCode: 77,
      meaning: 'No node has this name or id.',
      remedy: 'list the nodes with dpr peers; a node that is not listed has already been removed',
    },
    E_PEER_LIVES: {
      exitCode: 78,
      meaning: 'The node cannot be removed from the member list because it is alive.',
      remedy: 'run dpr node stop on that node first',
    },
    E_PEER_RESTARTING: {
      exitCode: 91,
      meaning: 'The node is not removed from the member list because its host may still serve connections.',
      remedy: 'wait for its daemon to return, then run dpr node stop on that node; --force breaks its connections',
    },
    E_APPLY_REFUSED: {
      exitCode: 95,
      meaning: 'The services were not changed, because a node cannot apply or store the change, or is too old.',
      remedy: 'fix the cause and run the command again, or leave the node out with --skip',
    },
    E_APPLY_CONFLICT: {
      exitCode: 96,
      meaning: 'A concurrent or later change of the services replaces this change on all nodes.',
      remedy: 'merge your change into the output of dpr config show, and apply it again',
    },
    E_APPLY_UNCONFIRMED: {
      exitCode: 97,
      meaning: 'A change of the services was submitted, but a node has not confirmed that it is in force.',
      remedy: 'the nodes continue by themselves; check dpr status --cluster and dpr config show',
    },
    E_APPLY_STALE: {
      exitCode: 98,
      meaning: 'The services were not changed, because the file was made from other services than those in force.',
      remedy:
        'nothing was changed: repeat your edit in the output of dpr config show, or delete the version line (basedOn in JSON) to overwrite the services',
    },
    E_SERVICE_OUTAGE: {
      exitCode: 99,
      meaning: 'Nothing was changed, because a working service would lose all its nodes.',
      remedy: 'nothing was changed: correct the service or start its server, or use --force to take it down',
    },
    E_BAN_REFUSED: {
      exitCode: 110,
      meaning: 'Nothing was banned, because a block covers an address of a node or is too wide.',
      remedy: 'ban narrower blocks that contain no address of a node',
    },
    E_BANS_FULL: {
      exitCode: 111,
      meaning: 'Nothing was banned, because the ban list is full.',
      remedy: 'lift bans with dpr unban, use shorter bans, or ban blocks instead of single addresses',
    },
    E_ASK_UNREACHABLE: {
      exitCode: 70,
      meaning:
        'A request to a peer failed: there is no connection to the peer, or the connection closed before the response.',
      remedy: "check the peer's status with dpr peers; the request is retried as long as it is needed",
    },
    E_ASK_NO_HANDLER: {
      exitCode: 71,
      meaning: 'A peer does not handle this request type, because it is starting or runs an older version.',
      remedy: 'bring all nodes to the same version',
    },
    E_ASK_TOO_LATE: {
      exitCode: 72,
      meaning: 'A request to a peer timed out.',
      remedy: 'check the load on that peer; the request is retried as long as it is needed',
    },
    E_ASK_REFUSED: {
      exitCode: 73,
      meaning: 'A request to a peer exceeded a concurrency, rate or size limit.',
      remedy: 'if this keeps happening, report it as a bug',
    },
    E_ASK_FAILED: {
      exitCode: 74,
      meaning: 'A peer failed to process a request.',
      remedy: "check that peer's log for details",
    },
  },
  socket: {
    E_SOCKET_UNREACHABLE: {
      exitCode: 20,
      meaning: 'No daemon is listening on the control socket.',
      remedy:
        'check that the daemon is running (systemctl status dpr, or the log of its container), or set the socket path with --socket or DPR_SOCKET',
    },
    E_SOCKET_DENIED: {
      exitCode: 21,
      meaning: 'The current user has no permission to open the control socket.',
      remedy: 'run the command as root or as the user that runs the daemon',
    },
    E_CONTROL_FAILED: {
      exitCode: 22,
      meaning: 'A request to the daemon timed out, or returned an error or invalid JSON.',
      remedy: "check the daemon's log",
    },
  },
  lab: {
    E_LAB_SPEC: {
      exitCode: 60,
      meaning: 'A lab option is out of range or conflicts with another option.',
      remedy: 'run the lab command with --help',
    },
    E_LAB_NOT_ROOT: {
      exitCode: 61,
      meaning: 'A lab needs root privileges to create network namespaces.',
      remedy: 'run the command as root',
    },
    E_LAB_EXISTS: {
      exitCode: 62,
      meaning: 'A lab with this name is already running or starting.',
      remedy: 'remove it with dpr lab down, or choose another name',
    },
    E_LAB_UNKNOWN: {
      exitCode: 63,
      meaning: 'No lab with this name is running.',
      remedy: 'start one with dpr lab up',
    },
    E_LAB_NODE: {
      exitCode: 64,
      meaning: 'The lab has no host with this name, or a process on that host is not running or does not exit.',
      remedy: 'dpr lab status lists the hosts and their processes',
    },
    E_LAB_COMMAND: {
      exitCode: 65,
      meaning:
        'A command that the lab needs, such as ip, tc or sysctl, is missing or failed. ' +
        'The message includes its output, or the privilege that root lacks.',
      remedy: 'install iproute2 and run as root',
    },
    E_LAB_NOT_READY: {
      exitCode: 66,
      meaning: "The lab's nodes did not converge or respond in time, so the lab was removed.",
      remedy: 'check the daemon log lines printed above',
    },
    E_LAB_LEFTOVERS: {
      exitCode: 67,
      meaning: 'Some lab resources remained after the teardown.',
      remedy: 'run dpr lab down again',
    },
    E_LAB_INTERRUPTED: {
      exitCode: 68,
      meaning: 'A signal interrupted the lab command.',
      remedy: 'the lab was removed; run the command again',
    },
    E_LAB_LOAD: {
      exitCode: 69,
      meaning: 'The load generator could not generate the requested load, or exited early.',
      remedy: 'try fewer connections or requests',
    },
    E_LAB_FULL: {
      exitCode: 79,
      meaning: "There is not enough disk space for the lab's files.",
      remedy: 'free up space in the reported directory, or remove other labs with dpr lab down',
    },
  },
} as const satisfies Record<string, Record<string, ErrorCodeEntry>>

const table = {
  ...ERROR_GROUPS.program,
  ...ERROR_GROUPS.exits,
  ...ERROR_GROUPS.host,
  ...ERROR_GROUPS.identity,
  ...ERROR_GROUPS.gossip,
  ...ERROR_GROUPS.members,
  ...ERROR_GROUPS.socket,
  ...ERROR_GROUPS.lab,
}

export type ErrorCode = keyof typeof table

export const ERROR_CODES: Readonly<Record<ErrorCode, ErrorCodeEntry>> = table

export function isErrorCode(code: unknown): code is ErrorCode {
  return typeof code === 'string' && Object.hasOwn(table, code)
}
