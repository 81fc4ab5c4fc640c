/**
 * Descriptions of label values, such as drop reasons and event names, for the metrics that have many label values. `npm
 * run reference` generates the tables in docs/reference/metrics.md from these descriptions.
 */
import type { DropReason } from '../../../datapath/counters.ts'
import type { SocketCounters } from '../../../system/sockets/socket-reader.ts'
import type { PeerCounters } from '../../../gossip/counters.ts'

type Meanings = Readonly<Record<string, string>>
/** Gossip counters that have no dedicated metric. */
type GossipEvent = Exclude<
  keyof PeerCounters,
  | 'dials'
  | 'dialsFailed'
  | 'questionsProcessorMs'
  | 'slowestRequestMs'
  | 'framesSent'
  | 'framesReceived'
  | 'bytesSent'
  | 'bytesReceived'
  | 'links'
  | 'connections'
  | 'addresses'
>

/** Datapath drop reasons. Each packet is counted once, under either a verdict or a drop reason. */
export const DROP_REASON_MEANINGS: Readonly<Record<DropReason, string>> = {
  'frame-short': 'frame shorter than an Ethernet header',
  'not-ipv4': 'neither IPv4 nor IPv6, or the inner IP version of a tunneled packet does not match its outer header',
  'ip-truncated': 'packet shorter than an IP header',
  'ip-header-length': 'IP header length is below 20 bytes or exceeds the packet',
  'ip-total-length': 'IP total length is shorter than the header or exceeds the packet',
  'ip-checksum': 'bad IPv4 header checksum',
  'ip-source': 'invalid source address: 0.0.0.0/8, loopback, multicast or broadcast',
  'ip-ttl': 'the packet must be forwarded to a peer, but its TTL has expired',
  'tcp-truncated': 'truncated TCP header',
  'tcp-header-length': 'TCP header length is below 20 bytes or exceeds the packet',
  'tcp-flags': 'invalid TCP flags: more than one of SYN, FIN and RST, or none of SYN, RST and ACK',
  'tcp-checksum': "bad TCP checksum on a SYN, FIN or RST. The backend node's kernel verifies other segments",
  'fragment-early':
    'non-first fragment whose first fragment did not arrive within 2 s, or that was evicted from the fragment queue',
  'fragment-overlap': 'fragment that overlaps the TCP header or the first fragment',
  'ipip-stranger': 'tunneled packet from an address that has not belonged to a cluster node in the last minute',
  'ipip-clear':
    'unencrypted tunneled packet from a peer that has encryption enabled. Either the packet is spoofed, or the ' +
    "peer's daemon has been stalled since before encryption was enabled",
  'ipip-fragment': 'fragmented outer packet. Peers fragment only the inner packet',
  'ipip-inner-destination': 'tunneled packet whose inner destination is not a service address',
  'ipip-inner-source': 'tunneled packet whose inner source is loopback, multicast, a service address or this node',
  'ipip-inner-protocol':
    'tunneled packet that is not TCP or UDP to a service, a related ICMP error, or a non-first fragment',
  'ipip-ecn': 'the outer header has an ECN congestion mark, but the inner packet is not ECN-capable (RFC 6040)',
  'inner-outside': 'packet to or from an alias address outside a tunnel. Alias addresses are valid only between nodes',
  'inner-reply':
    "tunneled reply from this node's alias address to a client that was not redirected to the sending node, or a " +
    "backend node's rejection of a first SYN",
  'nat-source': 'NAT mode (`addressing: nat`): packet to a service on a node IP whose source is this node or a VIP',
  'icmp-truncated': 'truncated ICMP header',
  'destination-gone': "the flow's backend node is no longer known, or the interface to it no longer exists",
  'mtu-exceeded':
    'packet exceeds the tunnel MTU (or the path MTU in NAT mode) and must not be fragmented. The client gets a ' +
    'rate-limited ICMP error',
  'send-queue-full': "the kernel's send queue was full",
  'send-failed': 'the kernel failed to send the packet for another reason',
  'local-write-failed': 'the packet could not be delivered to the local network stack',
  'change-failed': 'the kernel had no memory to encapsulate or decapsulate the packet',
  'destination-dead':
    "the flow's backend node is confirmed down, has rebooted or was stopped. The client gets a TCP RST, unless the " +
    'packet was a RST itself or the rate limit was reached (`resetsLimited`)',
  admission: 'SYN refused with a TCP RST by admission control (`load.refuseAboveMs`)',
  denied: "SYN or UDP datagram from a client that the service's `allow` or `deny` list excludes",
  banned: 'SYN or UDP datagram from a banned client',
  'no-backend':
    'new flow of a service that this node does not run or may not serve, while no backend node is available, as ' +
    'without a primary. A SYN gets a TCP RST',
  'not-backend': 'a peer redirected a new flow to this node, which does not run the service',
  overload:
    'SYN, UDP datagram or mid-stream packet without a flow entry, shed during overload or a stall to protect ' +
    "established flows. The client's retransmission can still be served",
  loop:
    'forwarding loop prevention: this node has just forwarded the same packet, or a peer sent a packet whose flow ' +
    'belongs to another node',
  'device-queue-full': 'the kernel dropped the frame because the TUN queue was full',
  'udp-truncated': 'truncated UDP header',
  'udp-length': 'UDP length is shorter than the header or exceeds the packet',
  'udp-checksum': "bad UDP checksum on the first packet of a flow. The backend node's kernel verifies later packets",
  'fragment-tiny': 'first fragment that does not contain the complete TCP header (RFC 3128)',
  'fragment-flags': "fragmented SYN or RST. Its checksum cannot be verified before it changes the flow's state",
  'fragment-length': 'fragment that extends beyond 65,535 bytes',
  'fragment-refused': 'non-first fragment of a datagram whose first fragment was dropped',
  'probe-stranger': 'path probe from a host that is not a cluster node',
  'vnet-header': 'invalid GSO or checksum offload metadata (virtio-net header) from the kernel',
}

/** Other datapath counters. A flow miss is a mid-stream packet without a flow table entry. */
export const DATAPATH_EVENT_MEANINGS: Meanings = {
  orphansLocal:
    'flow misses (mid-stream packets without a flow entry) delivered to the local stack. Typical after a restart ' +
    'or during port scans',
  orphansHeld: 'flow misses held while the flows of their VIP are being synced, or because this node has just started',
  orphansGuessed:
    'flow misses forwarded by a peer within 16 s after this daemon started or recovered from a stall. The peer may ' +
    'have intended them for the kernel, which served traffic without the daemon. They are held, because a TCP RST ' +
    'could kill a connection on another node',
  orphansPrevious: 'flow misses forwarded to the previous VIP owner, whose daemon is dead but whose host is still up',
  orphansAsked: 'flow misses held during a flow lookup, which asks the peers for the connection',
  orphansAbsent: 'subset of `orphansLocal`: no node has the connection',
  orphansUnanswered:
    'subset of `orphansLocal`: a peer did not respond within 30 s, and the lookup was not waiting for a dead node',
  orphansUnasked:
    'flow misses held without a flow lookup because the lookup limit was reached. Indicates a scan or an ACK flood',
  packetsReplayed: 'held packets that were processed again after more became known about their flow',
  flowsTaken: 'flows imported into the flow table from peers or from the local kernel',
  flowsRefused:
    'flows that were not imported: the local entry takes precedence, the flow table is full, the service, node ' +
    'or address is unknown, or the eBPF datapath tracks the handshake itself',
  lateFlowsMissed: 'new local flows that were not reported to the new VIP owner because there were too many',
  icmpSent: 'ICMP "fragmentation needed" or ICMPv6 "packet too big" errors sent to clients',
  tablePressure:
    'packets routed by the Maglev table because the flow table is or was full, or because a flood evicted half-open ' +
    'flows. Raise `datapath.flowTableEntries`',
  halfOpenEvicted:
    'half-open and unconfirmed flow entries evicted by newer ones. Indicates a SYN flood, or clients that do not ' +
    'complete the handshake',
  endedEvicted:
    'entries of closed connections evicted because the flow table was full. Indicates many short connections',
  openedEvicted:
    'entries evicted from a full flow table because they had no packet for a minute after the handshake. Indicates ' +
    'a flood of spoofed handshakes, or that `datapath.flowTableEntries` is too small',
  toNewAnnouncer:
    'new flows that arrived at this node after a VIP failover and were forwarded to the new VIP owner. A router has ' +
    'not yet learned of the failover',
  flowsFollowed:
    'QUIC (HTTP/3) connection migrations: the client changed its address or port and stayed on the same backend node',
  leaseExpired: 'new flows kept local because the control plane had been unresponsive for more than a second',
  arpAnswers: 'replies sent to ARP requests and IPv6 neighbor solicitations',
  arpAnnouncements: 'gratuitous ARP packets and unsolicited IPv6 neighbor advertisements sent',
  arpConflicts: 'address conflicts: frames in which another host claims a VIP that this node announces',
  groupsMissed:
    'failed attempts to join an IPv6 neighbor discovery multicast group. Neighbors may be unable to resolve a VIP ' +
    'that this node announces',
  localRemoved:
    'local flow entries removed because the kernel no longer has their socket, although the client sent no FIN or RST',
  localRestored:
    'lost or seemingly closed flow entries restored because the kernel still has their socket. Typical after a ' +
    'restart or spoofed RSTs',
  localElsewhere:
    'local sockets whose flow entry points to another node, counted on every socket scan. They are left over when a ' +
    'client reuses a port',
  pathProbesSent: 'path probes sent to peers, including MTU probes',
  pathAnswersReceived: 'path probe responses received from peers',
  pathAnswersSent:
    'path probe responses sent to peers. A probe gets several responses while either side has not confirmed the path',
  pathProbesRefused:
    'IP protocol 253 packets rejected: not a valid path probe or response from a peer, duplicate, late or rate limited',
  pathHints: 'immediate path probes triggered by unacknowledged client SYNs that were forwarded to a peer',
  pathTooBig: 'ICMP "too big" errors received for tunneled packets, or for path probes in NAT mode',
  pathChanges: 'changes in the state or tunnel MTU of a path to a peer',
  fragmentsWaited: 'non-first fragments queued because they arrived before the first fragment',
  probesReceived:
    'path probes and responses received from peers over a forwarding path, and address probes. Also counted as ' +
    'packets with verdict `probe`',
  sendsLost:
    'packets that the kernel failed to send: packets generated by the datapath (ICMP errors, RSTs, path probes), and ' +
    'non-first pieces of split packets',
  resetsSent:
    'TCP RSTs sent to clients whose backend node is confirmed down, has rebooted or was stopped. Unsolicited RSTs ' +
    'are repeated after 1 s and 3 s',
  resetsAnswered: 'subset of `resetsSent`: sent in response to a client packet',
  resetsLimited: 'TCP RSTs skipped or delayed by the limit of 10,000 per second',
  clientsAsked:
    'clients of a failed backend node that were probed for their TCP sequence number, because they had been idle ' +
    'since the flow handoff. The RST is sent when they respond',
  flowsGivenUp:
    'flows abandoned because their backend node failed. Includes half-open and UDP flows, whose clients get no RST',
  bypassRefused: 'flows that could not be added to the kernel bypass. Their packets are handled in user space',
  packetsBypassed:
    'packets handled entirely in the kernel: packets of local flows with the TUN datapath, and nearly all packets ' +
    'with the eBPF datapath. Also counted by verdict',
  passedOptions: 'packets that the eBPF datapath punted to user space because they have IPv4 options',
  passedFragment: 'punted to user space: IP fragments',
  passedProtocol: 'punted to user space: anything other than TCP or UDP to a service, such as ICMP and path probes',
  passedUnknown: "punted to user space: mid-stream packets without an entry in the kernel's flow table",
  passedStale: 'punted to user space: the connection was closed or half-open when this node took over the VIP',
  passedDestination:
    'punted to user space: the backend node is gone or unresponsive, or its forwarding mode is not handled in ' +
    'the kernel',
  passedSize:
    'punted to user space: the packet exceeds the tunnel MTU, may be fragmented in transit (DF not set), or is a UDP ' +
    'GSO packet that must be segmented first',
  passedNews:
    'punted to user space: the packet thread first had to process pending flow events or free flow table entries',
  passedTunnel:
    'punted to user space: tunneled packets that need more than decapsulation, such as rejected packets, path ' +
    'probes, ECN-marked packets, and coalesced replies whose tunnel GSO type the kernel cannot clear',
  passedOdd: 'punted to user space: TTL of 1, unusual TCP flags, inconsistent lengths or an invalid client address',
  passedWatched: 'punted to user space: `dpr trace --follow` is tracing the flow',
  passedQuic:
    'punted to user space: QUIC handshakes, and packets that may be from a QUIC client whose port has changed',
}

/** Counters of kernel socket table scans. */
export const SOCKET_LIST_MEANINGS: Readonly<Record<keyof SocketCounters, string>> = {
  lists: 'all socket table scans',
  fromText: 'scans that read `/proc/net/tcp` because the kernel does not support sock_diag',
  translated: 'scans that included connections to servers in containers',
  interrupted: 'scans repeated because the socket table changed during the scan',
  ignored: 'kernel messages that were ignored as unusable',
  incomplete: 'scans truncated at 1,048,576 sockets',
}

/** Counters of flow sync, flow handoff and flow lookup between nodes. */
export const HANDOFF_EVENT_MEANINGS: Meanings = {
  pulls: 'flow syncs started. Each one pulls the flows of one VIP from one peer or from the local kernel',
  pullsAnswered: 'subset of `pulls`: the peer responded',
  pullsGivenUp:
    'subset of `pulls`: the peer did not respond within 15 s. The pull is repeated with backoff. Flow misses are held for at most 3 s',
  flowsPulled: 'flows imported by flow syncs',
  flowsRefused: 'flows from peers that were rejected as implausible, or because the local entry takes precedence',
  clientsAsked:
    'local connections whose clients were probed after a network partition, to check that they are still open',
  lateHeard: 'late flows reported by peers: flows that started while their VIP was moving to another node',
  lateTold: 'late flows that this node reported to peers',
  lateMissed: 'late flows that this node failed to report',
  endsTold: 'local connections whose close (for example by a server RST) this node reported to the entry node',
  endsMissed: 'closed local connections that were not reported',
  endsHeard: 'closed connections reported by backend nodes. This node no longer counts them as active',
  silentAsked:
    'redirected flows that were idle for a minute, so this node asked the backend node whether they are still open',
  silentEnded: 'subset of `silentAsked`: the connection was closed',
  orphansAsked: 'flow lookups started: this node asked its peers for the connection of a flow miss',
  orphansFound: 'subset of `orphansAsked`: a peer has the connection',
  orphansDenied: 'subset of `orphansAsked`: no peer has the connection',
  orphansUnanswered:
    'subset of `orphansAsked`: inconclusive, because a peer did not respond, or is dead but its host may still be up',
  orphansInferred: 'always 0',
  orphansDropped: 'flow lookups skipped because too many were pending',
  orphansHeard: 'flow lookups received from peers',
  orphansDisputed: 'subset of `orphansFound`: two or more peers claim the connection. See the event `flow-disputed`',
  orphansUnproven: 'subset of `orphansDisputed`: none of the peers proved that it has the connection',
}

/** Gossip counters. An accusation is a signed report that a node failed a probe. */
export const GOSSIP_EVENT_MEANINGS: Readonly<Record<GossipEvent, string>> = {
  stalls: 'process stalls detected: the daemon was stopped, suspended or starved of CPU',
  probesSent: 'direct probes sent to peers',
  probesAnswered: 'subset of `probesSent`: acknowledged',
  probesAnsweredIndirectly:
    'subset of `probesAnswered`: acknowledged only through an indirect probe, so the direct path is faulty',
  probesFailed: 'probes without any acknowledgment. This node then accuses the peer of having failed',
  indirectProbesSent: 'indirect probe requests sent to peers',
  errands: 'indirect probes performed for peers',
  errandsDeclined: 'indirect probe requests declined',
  unreachable: 'messages that could not be sent because there was no connection to the peer',
  accusationsMade: 'accusations (signed reports of a failed probe) made by this node',
  accusationsTaken: 'accusations accepted from peers',
  accusationsKnown: 'duplicate accusations',
  accusationsFromStrangers: 'accusations ignored because the accuser or the accused is unknown, or the accuser is gone',
  accusationsOutdated: 'accusations ignored because they were already refuted, or the accused is gone',
  accusationsForged: 'accusations with an invalid signature. A peer is compromised or faulty',
  accusationsReplayed: 'accusations ignored because they are too old',
  accusationsTooMany: 'accusations ignored because the accuser exceeded its rate limit',
  suspicions: 'peers that this node marked as suspect',
  refutations: 'times that this node refuted a suspicion about itself',
  deathsSilent: 'peers declared dead because they were unresponsive',
  deathsDaemonOnly: 'peers declared dead because their gossip port refused connections',
  departures: 'peers that left the cluster',
  factsAdmitted: 'new or updated member records accepted',
  factsRefused: 'member records rejected as forged, malformed or over a limit',
  signaturesForged: 'invalid signatures of any kind. The peer that relayed one is blocked for 10 s',
  signaturesLimited: 'messages only partly processed because the sender exceeded its signature verification limit',
  reportsAdmitted: 'new load reports accepted',
  reportsStale: 'load reports ignored because they were not newer than the known report',
  reportsMalformed: 'malformed blocks of load reports',
  newsForwarded: 'updates about other nodes that were relayed immediately',
  newsSuppressed: 'updates deferred to the regular gossip exchange because there were too many',
  viewsDiffered: 'gossip exchanges in which the two nodes had different views of the cluster',
  pingsReceived: 'pings received',
  acksReceived: 'ping acknowledgments (acks) received',
  pingReqsReceived: 'indirect probe requests (ping-reqs) received',
  relayedAcksReceived: 'acks received through an indirect probe',
  nacksReceived: 'nacks received: a peer declined an indirect probe, or got no response to it',
  pushesReceived: 'pushed updates received',
  dialsHedged: 'second connection attempts started because the first was slow',
  framesDropped: 'messages not sent because the send queue was full or the peer was unreachable',
  framesRefused: 'malformed messages. The connection is closed',
  framesLimited: 'messages ignored because the sender exceeded its rate limit',
  silentLinks: 'gossip connections replaced because a response was overdue',
  idleLinks: 'gossip connections closed because they were idle',
  settingsTaken: 'new cluster-wide settings accepted, including those set on this node',
  settingsRefused: 'cluster-wide settings rejected as forged, malformed or over the limit on the number of settings',
  settingsLimited:
    'cluster-wide settings deferred to the next exchange because one setting changed more than ten times per second',
  questionsAsked: 'RPC requests sent by this node, including requests to itself',
  questionsAnswered: 'subset of `questionsAsked`: a response arrived',
  questionsUnanswered:
    'subset of `questionsAsked`: the peer was unreachable, or the request was refused, failed or timed out',
  questionsReceived: 'RPC requests received from peers',
  answersGiven: 'subset of `questionsReceived`: responded to in time',
  questionsUnknown: 'subset of `questionsReceived`: unknown request type, because the sender runs a newer version',
  questionsRefused: 'subset of `questionsReceived`: refused because of a size or rate limit',
  answersDropped: 'RPC responses and refusals not sent because the per-peer or total send queue was full',
  questionsFailed: 'RPC requests, from peers or from this node itself, whose handler failed',
  answersUnmatched: 'RPC responses that matched no pending request',
  asksOfOtherVersions: 'RPC requests and responses ignored because they use a newer format',
}
