/**
 * Meanings of labels' values where there are many of them: reasons and events that are counted by name. `npm run reference`
 * writes the tables of docs/reference/metrics.md from them.
 */
import type { DropReason } from '../../datapath/counters.ts'
import type { SocketCounters } from '../../datapath/linux/socket-reader.ts'
import type { PeerCounters } from '../../gossip/peer.ts'

type Meanings = Readonly<Record<string, string>>
/** Counters of gossip that have no metric of their own. */
type GossipEvent = Exclude<
  keyof PeerCounters,
  | 'dials'
  | 'dialsFailed'
  | 'questionsProcessorMs'
  | 'dearestQuestionMs'
  | 'framesSent'
  | 'framesReceived'
  | 'bytesSent'
  | 'bytesReceived'
  | 'links'
  | 'connections'
  | 'addresses'
>

/** Why the engine dropped a packet. Each packet is counted once, by its verdict or by such a reason. */
export const DROP_REASON_MEANINGS: Readonly<Record<DropReason, string>> = {
  'frame-short': 'shorter than an Ethernet header',
  'not-ipv4': 'neither IPv4 nor IPv6, or inside a tunnel another one than its outer header says',
  'ip-truncated': 'shorter than an IP header',
  'ip-header-length': 'header length below 20 bytes or beyond the packet',
  'ip-total-length': 'total length below the header or beyond the packet',
  'ip-checksum': 'wrong IPv4 header checksum',
  'ip-source': 'a source that no client has: 0/8, loopback, multicast, broadcast',
  'ip-ttl': 'it would have to go to another host, and has no hop left',
  'tcp-truncated': 'fewer bytes than a TCP header',
  'tcp-header-length': 'TCP header length below 20 bytes or beyond the packet',
  'tcp-flags': 'more than one of SYN, FIN and RST, or none of SYN, RST and ACK',
  'tcp-checksum': 'wrong TCP checksum of a SYN, FIN or RST; the destination’s kernel checks other segments',
  'fragment-early':
    'a later fragment whose first one did not come within two seconds, or that gave way to others that waited',
  'fragment-overlap': 'a fragment that would overlap the TCP header, or the first fragment',
  'ipip-stranger': 'a tunnelled packet from an address that is no member’s, and was none in the last minute',
  'ipip-clear':
    'an unencrypted tunnelled packet from the address of a member that encrypts: it is forged, or that member’s daemon ' +
    'has stood still since before encryption was configured',
  'ipip-fragment': 'a fragment of an outer packet; members fragment the inner one',
  'ipip-inner-destination': 'tunnelled to an address that is not published',
  'ipip-inner-source': 'tunnelled from loopback, multicast, a published address, this host or a member',
  'ipip-inner-protocol': 'tunnelled, but not TCP or UDP to a service, an ICMP error about one, or a later fragment',
  'ipip-ecn': 'congestion was marked on the way, and the inner packet cannot carry the mark (RFC 6040)',
  'inner-outside': 'outside a tunnel, to or from the inner address of a host’s own published one: only members use it',
  'inner-reply':
    'a reply from an alias address of this host to a client that was not redirected to the sender, or a backend ' +
    'node’s refusal of a first SYN',
  'nat-source': 'to a service at a node address, from this host or a published address (`addressing: nat`)',
  'icmp-truncated': 'fewer bytes than an ICMP header',
  'destination-gone':
    'its flow goes to a member that this node does not know any more, or by an interface that is gone',
  'mtu-exceeded':
    'too long for the tunnel, or for the path by `nat`, and may not be fragmented; the client is told by ICMP, at ' +
    'a limited rate',
  'send-queue-full': 'the kernel had no room to send',
  'send-failed': 'the kernel refused to send, for another reason',
  'local-write-failed': 'the kernel did not take a packet for this host’s own stack',
  'change-failed': 'the kernel had no memory to put an outer header on or take it off',
  'destination-dead':
    'of a flow whose host is proven to be gone, has restarted or was stopped: the client got a RST, unless the ' +
    'packet was one, or too many came (`resetsLimited`)',
  admission: 'a SYN that admission control refused with a RST (`load.refuseAboveMs`)',
  overload:
    'a SYN, datagram or orphan of an unknown flow that came while there were too many, or while this host stood ' +
    'still; served when the client repeats it. Established flows go first',
  loop:
    'a packet that this host has just passed on, or one from a member although its flow goes elsewhere: it could ' +
    'travel in a circle',
  'device-queue-full': 'the kernel dropped the frame because the engine did not read its device in time',
  'udp-truncated': 'fewer bytes than a UDP header',
  'udp-length': 'UDP length below its header or beyond the packet',
  'udp-checksum': 'wrong UDP checksum of a packet that opens a flow; the destination’s kernel checks others',
  'fragment-tiny': 'a first fragment that does not hold the whole TCP header (RFC 3128)',
  'fragment-flags': 'a SYN or RST in fragments: its checksum cannot be checked before it changes a flow',
  'fragment-length': 'a fragment that would end beyond 65,535 bytes',
  'fragment-refused': 'a later fragment of a datagram whose first one was dropped',
  'probe-stranger': 'a path probe that does not come from a member',
  'vnet-header': 'the kernel’s description of a super-packet or checksum makes no sense',
}

/** Other things that the engine did. */
export const ENGINE_EVENT_MEANINGS: Meanings = {
  orphansLocal: 'orphans that were given to this host’s own stack: after a restart, or scans',
  orphansHeld: 'orphans held while the flows of their address are pulled, or because this node has just started',
  orphansGuessed:
    'orphans sent here by a member within 16 s of this daemon’s start, or of the end of a time in which it was ' +
    'unsure. The member may have meant the kernel that ran without a daemon; they are held, because a RST could ' +
    'hit a connection that lives elsewhere',
  orphansPrevious: 'orphans sent to the host of the address’s previous announcer, of which only the daemon is dead',
  orphansAsked: 'orphans held while the members are asked who has their connection',
  orphansAbsent: 'of `orphansLocal`: no member has the connection',
  orphansUnanswered: 'of `orphansLocal`: a member did not answer within 3 s, and no dead member was waited for',
  orphansUnasked: 'orphans held because there are more than members may be asked about: a scan, or a flood of ACKs',
  packetsReplayed: 'held packets that were decided again, once more was known of their flow',
  flowsTaken: 'flows taken into the flow table from other hosts, or from this host’s own kernel',
  flowsRefused:
    'flows that were offered and refused: this host knows better, or has no room, or no such service, member or ' +
    'address',
  lateFlowsMissed:
    'new flows here of which the new announcer of their address was not told, because they were too many',
  icmpSent: 'ICMP "fragmentation needed" or, for IPv6, "packet too big" sent to clients',
  tablePressure:
    'packets placed, or found again, by the stable table because the flow table is or was full, or a flood ' +
    'displaced handshakes: raise `datapath.flowTableEntries`',
  halfOpenEvicted:
    'half-open and unconfirmed entries that gave way to newer ones: a SYN flood, or clients that never finish ' +
    'their handshake',
  endedEvicted: 'entries of ended connections that gave way because the table was full: many short connections',
  openedEvicted:
    'entries without a packet for a minute since their handshake that gave way because the table was full: a flood ' +
    'of forged handshakes, or `datapath.flowTableEntries` is too small',
  toNewAnnouncer:
    'new flows that arrived here although another member announces their address, and were sent to it: a router ' +
    'has not heard of the takeover yet',
  flowsFollowed:
    'clients of HTTP/3 or another protocol over QUIC that changed their port or address, and stay with the host ' +
    'that has their connection',
  leaseExpired: 'new flows kept here because the control plane had been silent for more than a second',
  arpAnswers: 'neighbours’ questions answered: ARP requests and, for IPv6, solicitations',
  arpAnnouncements: 'announcements sent by ARP and, for IPv6, by neighbour discovery',
  arpConflicts: 'frames in which another machine claims an address that this node announces',
  groupsMissed:
    'failed attempts to join a multicast group of IPv6 neighbour discovery: neighbours may not find an address ' +
    'that this node announces',
  localRemoved:
    'entries of flows that ended here without a FIN or RST of the client, removed because the kernel has no socket ' +
    'for them',
  localRestored:
    'entries that were lost or looked closed, and were restored because the kernel has their socket: after a ' +
    'restart, or blind RSTs',
  localElsewhere:
    'sockets here whose flows go to another host, counted in each list: leftovers of clients that have used a port ' +
    'again',
  pathProbesSent: 'path probes sent to members, those of packet sizes included',
  pathAnswersReceived: 'members’ answers to these probes',
  pathAnswersSent: 'answers to members’ probes; several for one probe while either side doubts the way',
  pathProbesRefused:
    'packets of protocol 253 that were no probe or answer of a member, or came twice, too late or too often',
  pathHints: 'times that a member was probed at once because clients’ SYNs sent there were not acknowledged',
  pathTooBig: 'ICMP messages that a tunnelled packet, or a path probe by `nat`, was too big',
  pathChanges: 'changes of the state of a way to a member, or of the packet size of its tunnel',
  fragmentsWaited: 'later fragments that came before the first of their datagram and had to wait for it',
  probesReceived:
    'path probes and answers that came from members as redirected packets do; also counted as packets, with ' +
    'verdict `probe`',
  sendsLost:
    'packets of the engine’s own (ICMP errors, RSTs, path probes), and pieces of cut packets after the first, that ' +
    'the kernel did not send',
  resetsSent:
    'RSTs sent to clients whose connection was at a host that is proven to be gone, has restarted or was stopped; ' +
    'unasked ones are repeated after one and three seconds',
  resetsAnswered: 'of these, sent in answer to a packet',
  resetsLimited: 'times that such a RST was not sent, or had to wait, because 10,000 a second are the limit',
  clientsAsked:
    'clients of such connections that were first asked what they await, because they had been silent since their ' +
    'flow was handed over: their answer gets the RST',
  flowsGivenUp: 'flows given up with such a host, those included whose clients are not told: half-open ones and UDP',
  bypassRefused: 'flows that the kernel did not take into the bypass; their packets pass through the engine',
  packetsBypassed:
    'packets that the kernel handled without the engine’s worker: with the tun engine those of flows that end ' +
    'here, with the bpf engine nearly all. They are also counted by verdict',
  passedOptions: 'bpf engine: packets that the programs in the kernel left to the worker because of their IPv4 options',
  passedFragment: 'left to the worker: fragments',
  passedProtocol: 'left to the worker: anything but TCP and UDP to a service, such as ICMP and path probes',
  passedUnknown: 'left to the worker: from the middle of a connection that the kernel does not know',
  passedStale:
    'left to the worker: of a connection that was over, or being opened, when this host took the address over',
  passedDestination:
    'left to the worker: their destination is gone, held, or reached in a way that the kernel does not handle',
  passedSize: 'left to the worker: too large for the tunnel, or allowed to be fragmented on their way (DF clear)',
  passedNews: 'left to the worker: it had to read news of other packets first, or to make room in the flow table',
  passedTunnel:
    'left to the worker: tunnelled packets that are not simply unpacked, such as refused ones, path probes, ' +
    'those with ECN marks, and merged replies whose tunnel GSO type the kernel cannot clear',
  passedOdd: 'left to the worker: a TTL of 1, odd TCP flags, lengths that do not fit, senders that are no client',
  passedWatched: 'left to the worker: `dpr trace --follow` watches their flow',
  passedQuic: 'left to the worker: QUIC handshakes, and packets that may be of a QUIC client whose port has changed',
}

/** Kinds of lists of the kernel’s sockets. */
export const SOCKET_LIST_MEANINGS: Readonly<Record<keyof SocketCounters, string>> = {
  lists: 'all lists',
  fromText: 'lists read from `/proc/net/tcp`, because the kernel does not offer sock_diag',
  translated: 'lists with connections to servers in containers',
  interrupted: 'lists made again, because the table changed meanwhile',
  ignored: 'messages of the kernel that were of no use',
  incomplete: 'lists cut off at 1,048,576 sockets',
}

/** Events of the handoff: what was handed over between hosts, and asked about. */
export const HANDOFF_EVENT_MEANINGS: Meanings = {
  pulls: 'pulls begun, each of one address from one member or from this host’s own kernel',
  pullsAnswered: 'of these, answered by a member',
  pullsGivenUp: 'of these, given up: the member did not answer within 15 s; orphans wait for 3 s at most',
  flowsPulled: 'flows that were taken over by pulls',
  flowsRefused: 'flows of other members that were refused: not believed, or known better here',
  clientsAsked: 'connections here whose clients were asked, after a cut between hosts, whether they still have them',
  lateHeard: 'flows that began while their address moved, as told by other members',
  lateTold: 'such flows that this node told others',
  lateMissed: 'such flows that this node did not tell',
  endsTold:
    'connections that ended here by a RST of the server, say, and of which the host that passes them on was told',
  endsMissed: 'such connections of which that host was not told, or which its version does not understand',
  endsHeard: 'such connections of which others told this node: they do not count here any more',
  silentAsked: 'flows passed on without a packet for a minute, about which their hosts were asked',
  silentEnded: 'of these, over',
  orphansAsked: 'connections of orphans about which the members were asked',
  orphansFound: 'of these, at a member',
  orphansDenied: 'of these, at no member',
  orphansUnanswered: 'of these, undecided: a member was silent, or is dead and its host not proven to be gone',
  orphansInferred: 'of `orphansFound`: concluded to be at the only member whose version is too old to be asked',
  orphansDropped: 'connections of orphans about which nobody was asked, because too many questions were open',
  orphansHeard: 'connections of orphans about which others asked this node',
  orphansDisputed: 'of `orphansFound`: claimed by two or more members; see the event `flow-disputed`',
  orphansUnproven: 'of these, proven by none of them',
}

/** Events of gossip. */
export const GOSSIP_EVENT_MEANINGS: Readonly<Record<GossipEvent, string>> = {
  stalls: 'times that this node noticed that it had been stopped, starved or suspended',
  probesSent: 'members probed directly',
  probesAnswered: 'of these, answered',
  probesAnsweredIndirectly: 'of these, only through a helper: the direct way is bad',
  probesFailed: 'probes that nobody answered: their target is accused',
  indirectProbesSent: 'requests to helpers to probe a member',
  errands: 'probes made as a helper',
  errandsDeclined: 'requests to help that were declined',
  unreachable: 'messages for which there was no connection',
  accusationsMade: 'members that this node accused',
  accusationsTaken: 'accusations by others that were accepted',
  accusationsKnown: 'accusations that were known already',
  accusationsFromStrangers: 'accusations whose accuser or accused is unknown here, or whose accuser is gone',
  accusationsOutdated: 'accusations that were refuted before they arrived, or whose accused is gone',
  accusationsForged: 'accusations with a wrong signature: somebody lies or is broken',
  accusationsReplayed: 'accusations that are too old',
  accusationsTooMany: 'accusations beyond the rate that one accuser is allowed',
  suspicions: 'members that became suspect here',
  refutations: 'times that this node refuted a suspicion of itself',
  deathsSilent: 'members declared dead here after silence',
  deathsDaemonOnly: 'members declared dead here because their port refuses',
  departures: 'members that left',
  factsAdmitted: 'records of members that were news',
  factsRefused: 'records that are forged, malformed or out of bounds',
  signaturesForged: 'wrong signatures of any kind: whoever passes one on is shut out for ten seconds',
  signaturesLimited: 'messages read only in part, because too many signatures had been checked for their sender',
  reportsAdmitted: 'load reports that were news',
  reportsStale: 'load reports that were no newer than what was known',
  reportsMalformed: 'blocks of load reports that made no sense',
  newsForwarded: 'news of other members passed on at once',
  newsSuppressed: 'news left to the regular exchange, because there was too much of it',
  viewsDiffered: 'exchanges that showed different views of the cluster',
  pingsReceived: 'messages received: pings',
  acksReceived: 'messages received: answers to pings',
  pingReqsReceived: 'messages received: requests to help',
  relayedAcksReceived: 'messages received: answers that came through a helper',
  nacksReceived: 'messages received: helpers that got no answer, or declined',
  pushesReceived: 'messages received: news',
  dialsHedged: 'second connections tried because the first attempt took long',
  framesDropped: 'messages not sent: too much was waiting, or there was no way to the member',
  framesRefused: 'messages that made no sense: the connection was ended',
  framesLimited: 'messages left unread because their sender exceeded its rate',
  silentLinks: 'links replaced because an answer was owed for too long',
  idleLinks: 'links closed because nobody needed them',
  settingsTaken: 'cluster-wide settings that were news, those written here included',
  settingsRefused: 'cluster-wide settings that are forged, malformed, or one name too many',
  settingsLimited:
    'cluster-wide settings left for the next exchange, because one name had changed more than ten times a second',
  questionsAsked: 'questions of this node to members, itself included',
  questionsAnswered: 'of these, answered',
  questionsUnanswered: 'of `questionsAsked`: unreachable, refused, failed or too late',
  questionsReceived: 'questions of members to this node',
  answersGiven: 'of these, answered in time',
  questionsUnknown: 'of `questionsReceived`: not known here, because the asker’s version is newer',
  questionsRefused: 'of `questionsReceived`: beyond a limit or rate',
  answersDropped:
    'answers and refusals that were not sent, because too much was waiting for the asker, or for all askers',
  questionsFailed: 'of `questionsReceived` and those to itself: the answer could not be worked out',
  answersUnmatched: 'answers for which nobody was waiting',
  asksOfOtherVersions: 'questions and answers in a newer format, left unread',
}
