/**
 * Fuzzes every parser of untrusted bytes or text with thousands of malformed inputs. A parser may throw only its
 * documented exception, and accepted values must be valid. Gossip messages and RPCs have additional fuzz tests
 * (gossip/members/fuzz.test.ts, gossip/links/rpc.test.ts), as do packets (datapath/rules/fuzz.test.ts). Files are in
 * stored-files.test.ts. The seed is fixed. To use another seed or more inputs:
 *
 *     FUZZ_SEED=7 FUZZ_COUNT=1000000 npx vitest run --testTimeout 600000 test/parsers.test.ts
 */
import { hash } from 'node:crypto'
import { EventEmitter, once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import { createServer, isIPv4, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import type { Socket } from 'node:dgram'
import { deflateRawSync } from 'node:zlib'
import makeMdns from 'multicast-dns'
import { describe, expect, test } from 'vitest'
import { ObjectSplitter, parseContainer, parseEvent, parseListed } from '../node/host/containers/messages.ts'
import { parseIpv4 } from '../system/ip/ip-text.ts'
import { eventLine, inspection } from './node/host/containers/scripted-engine.ts'
import { ENDED_WORDS, tupleCount } from '../datapath/flows/transfer.ts'
import { arpReply, parseArp } from '../datapath/packet/arp.ts'
import { put16, u16 } from '../system/ip/bytes.ts'
import { addWords, fold, pseudoHeaderSum } from '../datapath/packet/checksum.ts'
import { readIcmpLiveness, readTooBig } from '../datapath/packet/icmp.ts'
import { IpView } from '../datapath/packet/ip-view.ts'
import { parseNd, solicitation } from '../datapath/packet/nd.ts'
import { AS_IPV4_CLIENT } from '../datapath/snapshot.ts'
import { PROBE_NAT, readPathProbe, writePathProbe, type PathProbe } from '../datapath/packet/path-probe.ts'
import { sipKey } from '../system/siphash.ts'
import { packValue } from '../gossip/members/bounded-msgpack.ts'
import { icmpError, ipipPacket, tcpPacket } from '../lab/harness/packets.ts'
import * as documents from '../node/features/configuration/document-messages.ts'
import { documentOf } from './world/documents.ts'
import { mulberry32 } from '../lab/load/load.ts'
import { readReleased, TOPIC_RELEASE } from '../node/features/ownership/vips/failover-runner.ts'
import * as drainTurns from '../node/features/maintenance/drain/drain-turns.ts'
import { encodeClients, HELD_CLIENTS_MAX, readClients, TOPIC_HELD } from '../node/features/flows/affinity/messages.ts'
import * as longLived from '../node/features/flows/resets/list-messages.ts'
import { FLOWS_PARAMS, followSeconds, flowsRequest, traceRequest } from '../node/interfaces/api/flow-request.ts'
import { BUCKETS } from '../node/features/access/ban-list.ts'
import * as bans from '../node/features/access/ban-messages.ts'
import * as responses from '../node/features/health/responses/messages.ts'
import * as deploy from '../node/features/maintenance/deploy/messages.ts'
import { PEERS_MAX, readPathTestResponse, TOPIC_PATH_TEST } from '../node/interfaces/doctor/path-test-messages.ts'
import { TOPIC_HANDSHAKE } from '../node/features/health/ejection/diagnosis.ts'
import { SERVICE_KEYS_QUERY } from '../node/features/access/peer-services.ts'
import { decodePorts, encodePorts } from '../node/features/kubernetes/port-reports.ts'
import {
  acceptedFlows,
  decodeEnded,
  decodePage,
  decodePullRequest,
  encodeEnded,
  encodePage,
  encodePullRequest,
  MESSAGE_FLOWS_MAX,
} from '../node/features/flows/sync/flow-messages.ts'
import {
  decodeFlowsAnswer,
  decodeFlows,
  encodeFlows,
  LOOKUP_FLOWS_MAX,
} from '../node/features/flows/sync/flow-lookup.ts'
import { httpGet } from '../node/host/checks/http-get.ts'
import { parseIpBlock } from '../node/base/config/ip.ts'
import { readEntries } from '../node/base/config/service-entries.ts'
import { readPolicyState } from '../node/features/members/cluster-policy.ts'
import { readHashKey } from '../node/features/members/hash-key.ts'
import { readObservedAddress } from '../node/features/members/reached-at.ts'
import { filterDatagrams } from '../node/host/mdns/mdns.ts'
import { MdnsRecords } from '../node/host/mdns/mdns-records.ts'
import { changedPolicy, policyBytes, policyFrom, type PolicyValue } from '../node/features/members/policy-setting.ts'

import { dnsVerdict } from '../node/host/checks/dns-check.ts'
import { addressesIn, queryFor, readReply, sign } from '../node/host/dns/dns-messages.ts'
import { KEY as NAMES_KEY, plainReply, signedReply } from './node/host/dns/replies.ts'
import { hostJson } from '../node/interfaces/cluster-query/responder.ts'
import { readRotationResponse, readStep, TOPIC_ROTATION } from '../node/features/configuration/rotation/messages.ts'
import * as evidence from '../node/features/health/evidence/messages.ts'
import * as configuration from '../node/interfaces/configuration/messages.ts'
import { readNodeReport } from '../node/interfaces/convergence/messages.ts'
import * as clusterQuery from '../node/interfaces/cluster-query/messages.ts'
import { status } from './node/interfaces/api/control-fixtures.ts'
import { readGrant, readTokensResponse, TOPIC_TOKENS } from '../node/features/members/join/messages.ts'
import { decodeToken, idOfToken } from '../node/features/members/join/token.ts'
import { addressProbeReply } from '../datapath/packet/address-probe.ts'
import { ADDRESS_PROBE_SEQUENCE, ARRIVAL_FIRST_PORT } from '../datapath/packet/probes-layout.generated.ts'
import { below, pick } from '../lab/harness/mutations.ts'
import { describeDocument, parseHeader, parseSignedDocument } from '../node/features/configuration/document.ts'
import { COUNT, damaged, fromJson, fuzz, json, SEED, succeedsOr, textOf, type Parser } from './fuzzing.ts'
import { signerOf } from './gossip/members/fixtures.ts'

const SELF = parseIpv4('10.1.0.1')
const PEER = parseIpv4('10.1.0.2')
const VIP = parseIpv4('10.1.0.101')
const CLIENT = parseIpv4('10.9.0.9')
const PROBE = { flags: PROBE_NAT, nonce: 1, sequence: 2, wireBytes: 48, origin: AS_IPV4_CLIENT } as const
const KEY = sipKey(new Uint8Array(16).fill(7))
const FLOW = { client: CLIENT, clientPort: 40_000, servicePort: 80, state: 1 }
const POLICY: PolicyValue = { name: 'ring', tolerance: 0.05, z: 2, minLoad: 0.1, slowStartMs: 10_000 }
const DOCUMENT = documentOf([{ protocol: 'tcp', port: 80 }], documentOf([]), { previous: [] })
const SIGNED = DOCUMENT.signed.header
const HASH_KEY = new Uint8Array(16).fill(9)
const HEX = 'a'.repeat(64)
const { id: ID } = await signerOf(0)

function mdns(): Parser {
  const tag = '0123456789abcdef'
  const node = (number: number) =>
    new MdnsRecords({ id: `node${number}`, address: `10.1.0.${number}`, port: 7_600 }, [tag], 0, () => 0)
  const listener = node(1)
  const valid: Uint8Array[] = []
  let nowMs = 0
  let taken = false
  const socket = Object.assign(new EventEmitter(), {
    send: (bytes: Uint8Array) => valid.push(bytes),
  }) as unknown as Socket
  const library = makeMdns({ socket, port: 0 })
  filterDatagrams(socket, (datagram) => (taken = listener.admits(datagram, 5_353, nowMs) === 'yes'))
  library.on('response', (packet) => {
    const hints = listener.response(packet, nowMs)
    expect(hints.length).toBeLessThanOrEqual(16)
    for (const hint of hints) expect(hint).toMatch(/^\d+\.\d+\.\d+\.\d+:\d+$/u)
  })
  library.on('query', (packet) => listener.question(packet, nowMs))
  library.respond({ answers: node(2).answers(120) })
  library.query({ questions: node(2).due(0).questions! })
  return {
    valid,
    parse: (bytes) => {
      nowMs += 1_000
      socket.emit('message', Buffer.from(bytes), { port: 5_353 })
      return taken
    },
  }
}

function answerAbout(subject: clusterQuery.Subject): string {
  return `cluster query response: ${subject}`
}

const NO_SERIES = { local: [1], redirected: [null], received: [0], packets: [2.5], dropped: [] }
const VERDICTS = { digest: 1, verdicts: [{ state: 'failing', why: 'x' }], indices: '0-' }
const CONDITION = { code: 'a', severity: 'warning', about: 'node', subject: 'h1', text: 'x', remedy: 'y', forMs: 1 }
const TOLD: { readonly [About in clusterQuery.Subject]: unknown } = {
  host: {
    ...hostJson(status(), [], { packets: 1, lastEvent: 2 }),
    conditions: [{ ...CONDITION, reason: 'z', related: { node: ['h2'], address: ['10.1.0.101'], service: ['web'] } }],
    evidence: { addresses: VERDICTS, services: VERDICTS },
  },
  events: [{ seq: 1, at: 2, ageMs: 3, type: 'started', member: null, address: '10.1.0.101', epoch: 4, why: '"so"' }],
  flows: {
    flows: [
      {
        protocol: 'tcp',
        client: '10.9.0.9:40000',
        published: '10.1.0.101:80',
        state: 'established',
        to: 'h1',
        here: true,
        mode: 'self',
        held: false,
        active: true,
        seenMs: 5,
        ageMs: 6,
      },
    ],
    matched: 1,
    active: { here: 1, elsewhere: 0 },
  },
  history: { stepMs: 60_000, ageMs: 1, load: [0.5], clusterLoad: [null], activeFlows: [3], rates: NO_SERIES },
  trace: [
    ['flow', 'tcp 10.9.0.9:40000 to 10.1.0.101:80'],
    ['entry', 'none'],
  ],
}

/** All numbers in a value, however deep. */
function numbersIn(value: unknown): number[] {
  if (typeof value === 'number') return [value]
  return typeof value === 'object' && value !== null ? Object.values(value).flatMap(numbersIn) : []
}

function answersAboutAHost(): Record<string, Parser> {
  return Object.fromEntries(
    clusterQuery.SUBJECTS.map((subject) => [
      answerAbout(subject),
      {
        valid: [Buffer.from(JSON.stringify(TOLD[subject]))],
        parse: (bytes) => {
          const answer = clusterQuery.readClusterQueryResponse(subject, bytes)
          // Numbers must be small enough for sums, rates and dates of them to make sense.
          for (const number of numbersIn(answer)) expect(Math.abs(number)).toBeLessThanOrEqual(2 ** 53)
          return answer !== undefined
        },
      },
    ]),
  )
}

const QUERY = sign(queryFor(7, 'www.example.org', 'A'), NAMES_KEY, 1_800_000_000)

const PARSERS: Readonly<Record<string, Parser>> = {
  'a DNS response': {
    valid: [
      plainReply(QUERY, [{ name: 'www.example.org', type: 'A', ttl: 30, data: '10.1.0.101' }]),
      signedReply(QUERY, plainReply(QUERY, [{ name: 'www.example.org', type: 'A', ttl: 30, data: '10.1.0.101' }])),
    ],
    parse: (bytes) => {
      const reply = readReply(Buffer.from(bytes), QUERY, NAMES_KEY)
      if (reply === undefined) return false
      const found = addressesIn(reply, 'www.example.org', 'A')
      if (found !== 'alias') for (const address of found.addresses) expect(parseIpv4(address)).toBeGreaterThanOrEqual(0)
      return true
    },
  },
  'the response to a dns check': {
    valid: [plainReply(QUERY, [])],
    parse: (bytes) => dnsVerdict(Buffer.from(bytes), QUERY.bytes.readUInt16BE(0), 'www.example.org') !== undefined,
  },
  'a service in a document': {
    valid: [Buffer.from('protocol tcp port 80 deny ::1,10.0.0.0/8 nodes a,role=b')],
    parse: (bytes) => {
      const pairs = Array.from(
        Buffer.from(bytes)
          .toString()
          .matchAll(/([^ ]{1,16}) ([^ ]+)/gu),
        ([, key, value]) => [key, value!.includes(',') ? value!.split(',') : value],
      )
      return readEntries([Object.fromEntries(pairs)]).findings.length === 0
    },
  },
  'multicast DNS': mdns(),
  'an ARP frame': {
    valid: [
      arpReply(new Uint8Array(6).fill(2), VIP, {
        operation: 1,
        senderMac: new Uint8Array(6).fill(4),
        sender: SELF,
        target: VIP,
        frameDestination: new Uint8Array(6),
      }),
    ],
    parse: (bytes) => {
      const message = parseArp(bytes)
      if (message !== undefined) expect([message.senderMac.length, message.frameDestination.length]).toEqual([6, 6])
      return message !== undefined
    },
  },
  'an NDP frame': {
    valid: [solicitation(new Uint8Array(6).fill(2), new Uint8Array(16).fill(32), new Uint8Array(16).fill(33))],
    parse: (bytes) => {
      // The checksum is made right, since most damage would end there.
      if (bytes.length >= 58) {
        const length = Math.min(u16(bytes, 18), bytes.length - 54)
        put16(bytes, 56, 0)
        put16(bytes, 56, ~fold(addWords(pseudoHeaderSum(bytes, 14, 58, length), bytes, 54, length)) & 0xffff)
      }
      const message = parseNd(bytes)
      if (message !== undefined) expect([message.mac.length, message.target.length]).toEqual([6, 16])
      return message !== undefined
    },
  },
  'a path probe': {
    valid: [writePathProbe(KEY, PROBE, PEER, SELF, VIP)],
    parse: (bytes) => {
      const view = new IpView()
      if (view.parse(bytes, 0, bytes.length) !== 0) return false
      const probe: PathProbe = { flags: 0, nonce: 0, sequence: 0, wireBytes: 0, origin: 0 }
      const isTaken = readPathProbe(KEY, bytes, view, SELF, probe)
      // Somebody without the key changes nothing of what the probe says.
      if (isTaken) expect(probe).toEqual(PROBE)
      return isTaken
    },
  },
  'an ICMP "too big" error': {
    valid: [
      icmpError(
        { source: '10.1.0.254', destination: '10.1.0.1' },
        3,
        4,
        ipipPacket({ source: '10.1.0.1', destination: '10.1.0.2' }, tcpPacket()),
      ),
    ],
    parse: (bytes) => {
      const found = readTooBig(bytes, SELF)
      if (found !== undefined) expect(found.mtu).toBeLessThanOrEqual(65_535)
      return found !== undefined
    },
  },
  'an ICMP reply to a host probe': {
    valid: [icmpError({ source: '10.1.0.2', destination: '10.1.0.1' }, 3, 3, tcpPacket())],
    parse: (bytes) => readIcmpLiveness(bytes, 7) !== undefined,
  },
  'a response of a container engine': {
    valid: [JSON.stringify([inspection('a')]), eventLine('a', 'kill', { signal: '15' })].map((text) =>
      Buffer.from(text),
    ),
    parse: (bytes) => {
      const [value] = new ObjectSplitter().push(Buffer.from(bytes)) ?? []
      const found = parseContainer(value) ?? parseEvent(value) ?? parseListed(value)
      if (found !== undefined) expect(found.id).toBe(encodeURIComponent(found.id))
      if (found && 'name' in found) expect(found.name).not.toMatch(/\p{Cc}/u)
      return found !== undefined
    },
  },
  'a flow sync request': {
    valid: [encodePullRequest({ address: VIP, epoch: 3, rewritten: true, udpSessions: 'too', list: 1, page: 2 })],
    parse: (bytes) => {
      const question = decodePullRequest(bytes)
      if (question !== undefined) expect(decodePullRequest(encodePullRequest(question))).toEqual(question)
      return question !== undefined
    },
  },
  'a flow sync page': {
    valid: [
      encodePage({
        word: 'ends',
        address: VIP,
        list: 1,
        next: 2,
        flows: [FLOW, { ...FLOW, servicePort: 443 }],
      }),
      encodePage({
        word: 'rewritten',
        address: VIP,
        list: 1,
        next: 2,
        flows: [
          { ...FLOW, destination: 'b' },
          { ...FLOW, destination: 'c' },
        ],
      }),
    ],
    parse: (bytes) => {
      const page = decodePage(bytes)
      if (page === undefined) return false
      const { flows, refused } = acceptedFlows(page, {
        address: VIP,
        from: 'a',
        self: 'b',
        mayHaveRewritten: true,
        sinceMs: 1,
        indexOf: (id) => (id === 'a' || id === 'c' ? { index: 1, generation: 1 } : undefined),
        isService: (_protocol, port) => port === 80,
        isOurs: (address) => address === VIP,
      })
      expect(flows.client.length + refused).toBe(page.flows.length)
      for (const ports of flows.ports) expect([ports & 0xffff, ports >>> 16 > 0]).toEqual([80, true])
      expect([...flows.vip, VIP].every((address) => address === VIP)).toBe(true)
      return true
    },
  },
  'a flow lookup request': {
    valid: [encodeFlows(new Uint32Array([CLIENT, VIP, 80, CLIENT, VIP, 81]))],
    parse: (bytes) => {
      const question = decodeFlows(bytes)
      if (question !== undefined) expect(tupleCount(question.flows)).toBeLessThanOrEqual(LOOKUP_FLOWS_MAX)
      return question !== undefined
    },
  },
  'a closed-flow notification': {
    valid: [encodeEnded(new Uint32Array([CLIENT, VIP, 80, 7, CLIENT, VIP, 81, 0]))],
    parse: (bytes) => {
      const flows = decodeEnded(bytes)
      if (flows !== undefined) expect(flows.length / ENDED_WORDS).toBeLessThanOrEqual(MESSAGE_FLOWS_MAX)
      return flows !== undefined
    },
  },
  'a list of long-lived connections': {
    valid: [
      longLived.encodeBatch({
        bootId: 'boot',
        list: 1,
        offset: 0,
        isLast: true,
        packed: longLived.packConnections([80, 81].map((ports) => ({ client: CLIENT, vip: VIP, ports }))),
      }),
    ],
    parse: (bytes) => {
      const batch = longLived.TOPIC_LONG_LIVED.read(bytes)
      if (batch === undefined) return false
      const connections = [...longLived.unpackConnections(batch.packed, () => new Uint8Array(16))]
      expect(connections.length).toBeLessThanOrEqual(longLived.BATCH_MAX)
      return true
    },
  },
  'a VIP release request': {
    valid: [packValue({ address: '10.1.0.101', epoch: 4 })],
    parse: (bytes) => {
      const claim = TOPIC_RELEASE.read(bytes)
      if (claim !== undefined) expect(claim.epoch).toBeGreaterThanOrEqual(1)
      return claim !== undefined
    },
  },
  'a request about a failed handshake': {
    valid: [Buffer.from('060a090009c350fa0100010050', 'hex')],
    parse: (bytes) => {
      const flow = TOPIC_HANDSHAKE.read(bytes)
      if (flow !== undefined) expect([6, 17]).toContain(flow.protocol)
      return flow !== undefined
    },
  },
  'a cluster query': {
    valid: [
      clusterQuery.encodeClusterQueryRequest('host', {}),
      clusterQuery.encodeClusterQueryRequest('events', { after: '7', latest: '100' }),
      clusterQuery.encodeClusterQueryRequest('flows', { client: '10.9.0.0/16', limit: '5' }),
      clusterQuery.encodeClusterQueryRequest('trace', { client: '10.9.0.9:40000', published: '10.1.0.101:80' }),
    ],
    parse: (bytes) => {
      try {
        const question = clusterQuery.decodeClusterQueryRequest(bytes)
        if (question?.about === 'events') {
          for (const number of Object.values(question.asked)) expect(number).toBeGreaterThanOrEqual(0)
        }
        return question !== undefined
      } catch (error) {
        expect(error).toMatchObject({ code: 'E_USAGE' })
        return false
      }
    },
  },
  'a flow lookup response': {
    valid: [Uint8Array.of(1, 0, 0, 0, 1, 2), Uint8Array.of(1, 0, 0, 0, 1, 2, 0, 0, 0, 7, 0xff, 0xff, 0xff, 0xff)],
    parse: (bytes) => {
      const answer = decodeFlowsAnswer(bytes, 2)
      if (answer !== undefined) expect([answer.words.length, answer.sequences.length]).toEqual([2, 2])
      return answer !== undefined
    },
  },
  'a VIP release response': {
    valid: [packValue({ stopped: true }), packValue({ stopped: true, why: 'so' })],
    parse: (bytes) => {
      const { stopped, why = '' } = readReleased(bytes)
      expect(why.length).toBeLessThanOrEqual(200)
      return stopped
    },
  },
  'a traffic query': evidenceParser(evidence.TRAFFIC_QUERY.request, {
    address: '10.1.0.101',
    services: ['web'],
    isSilent: true,
  }),
  'a traffic report': evidenceParser(evidence.TRAFFIC_QUERY.response, {
    servedAgoMs: 5,
    byService: [null],
    isSteady: false,
    cause: 'x',
  }),
  'a server query': evidenceParser(evidence.SERVER_QUERY.request, {
    address: '10.1.0.101',
    port: 80,
    client: 7,
    prober: '10.1.0.2',
  }),
  'a request for service keys': evidenceParser(SERVICE_KEYS_QUERY.request, { id: 7 }),
  'a list of service keys': evidenceParser(SERVICE_KEYS_QUERY.response, {
    name: 'web',
    digest: 7,
    keys: [['allow', 7]],
  }),
  'a server finding': evidenceParser(evidence.SERVER_QUERY.response, 'dropped'),
  'a list of probe results': evidenceParser(evidence.PROBE_QUERY.response, [
    { address: '10.1.0.101', isAnswering: true, why: 'x', services: ['web'] },
  ]),
  'a document report': {
    valid: [json({ header: SIGNED, operatorKeys: [SIGNED.signer], pending: 'x', needsApply: false, passing: 'a,b' })],
    parse: (bytes) => configuration.readDocumentReport(bytes) !== undefined,
  },
  'a page of services to validate': {
    valid: configuration.encodePages(Buffer.from('[{"protocol":"tcp","port":80}]'), false),
    parse: (bytes) => configuration.TOPIC_CONFIG_VALIDATE.read(bytes) !== undefined,
  },
  'a validation result': {
    valid: [
      json({ problems: [{ message: 'a', remedy: 'b' }], fileHash: 'c', isFileEdited: true, fileDifferences: ['d'] }),
    ],
    parse: (bytes) => configuration.readValidation(bytes) !== undefined,
  },
  'a trial request': {
    valid: [json({ permit: { ...SIGNED, text: 'a b false' } })],
    parse: (bytes) => configuration.TOPIC_CONFIG_TRIAL.read(bytes) !== undefined,
  },
  'a trial result': {
    valid: [json({ atRisk: 'a,b', passed: 'a', unknown: '', reasons: [{ why: 'x', services: 'b' }] })],
    parse: (bytes) => configuration.readTrial(bytes) !== undefined,
  },
  'a convergence report': {
    valid: [Buffer.from(JSON.stringify({ digests: { members: 'a' }, pending: [{ about: 'paths', why: 'probing' }] }))],
    parse: (bytes) => readNodeReport(bytes) !== undefined,
  },
  'the active policy of a peer': {
    valid: [Buffer.from(JSON.stringify({ version: 3, writer: null, inForce: true }))],
    parse: (bytes) => {
      const stand = readPolicyState(bytes)
      if (stand !== undefined) expect(stand.version).toBeGreaterThanOrEqual(0)
      return stand !== undefined
    },
  },
  'the address at which a peer sees this node': {
    valid: [Buffer.from(JSON.stringify({ address: '203.0.113.1', answers: true }))],
    parse: (bytes) => {
      const seen = readObservedAddress(bytes)
      if (seen !== undefined) expect(isIPv4(seen.address)).toBe(true)
      return seen !== undefined
    },
  },
  'a page of bans': {
    valid: [bans.encodePage([['203.0.113.0/24', 'h1', 3, 'scan', 1_000, 2_000]], { bucket: 1, key: 'k' })],
    parse: (bytes) => {
      const rows = bans.TOPIC_BANS_PUSH.read(bytes)?.rows ?? []
      for (const [block, , , , leftMs] of rows) expect(parseIpBlock(block) !== undefined && leftMs >= 0).toBe(true)
      return rows.length > 0
    },
  },
  'a path test request': {
    valid: [Buffer.from(JSON.stringify({ step: 'send', run: 7, peers: ['a', 'b'] }))],
    parse: (bytes) => {
      const request = TOPIC_PATH_TEST.read(bytes)
      if (request !== undefined) expect(request.peers.length).toBeLessThanOrEqual(PEERS_MAX)
      return request !== undefined
    },
  },
  'a list of sent test probes': {
    valid: [
      Buffer.from(JSON.stringify({ sent: [{ probes: [{ path: 'udp', bytes: 64, isUnused: false }], port: 1 }] })),
    ],
    parse: (bytes) => readPathTestResponse('send', bytes) !== undefined,
  },
  'a list of arrived test probes': {
    valid: [Buffer.from(JSON.stringify({ startedMs: 1, arrivals: [7, null] }))],
    parse: (bytes) => readPathTestResponse('collect', bytes) !== undefined,
  },
  'a request for bans': {
    valid: [
      bans.encodePull({ digest: Array.from({ length: BUCKETS }, (_, n) => n << 20), after: undefined, isMutual: true }),
    ],
    parse: (bytes) => {
      const pull = bans.TOPIC_BANS_PULL.read(bytes)
      if (pull !== undefined) expect(pull.digest).toHaveLength(BUCKETS)
      return pull !== undefined
    },
  },
  'a request about web responses': {
    valid: [
      responses.encode({ type: 'report', services: ['tcp/80'] }),
      responses.encode({ type: 'accept', responses: [{ service: 'web', response: { status: 401, defects: [] } }] }),
    ],
    parse: (bytes) => responses.TOPIC_RESPONSES.read(bytes) !== undefined,
  },
  'a document header': {
    valid: [Buffer.from(JSON.stringify(documentOf([]).signed.header))],
    parse: (bytes) => documents.readHeader(bytes) !== undefined,
  },
  'a request for a document page': {
    valid: [documents.encodePageRequest('ab'.repeat(16), 3)],
    parse: (bytes) => documents.TOPIC_DOCUMENT_PAGE.read(bytes) !== undefined,
  },
  'a report of web responses': {
    valid: [
      responses.encode([
        {
          service: 'web',
          isIpv6: false,
          page: 7,
          isServing: true,
          rows: [
            {
              response: { status: 'closed', defects: [] },
              normal: { status: 200, defects: ['untrusted'] },
              isChanged: true,
              isAccepted: false,
            },
          ],
        },
      ]),
    ],
    parse: (bytes) => {
      const reports = responses.readReports(bytes)
      for (const { service } of reports ?? []) expect(service).toMatch(/^[!-~]+$/u)
      return reports !== undefined
    },
  },
  'a deploy request': {
    valid: [deploy.encode({ type: 'vote', attempt: [7, 1], ticket: 3, isHolder: false, isStarted: true })],
    parse: (bytes) => {
      const request = deploy.TOPIC_DEPLOY.read(bytes)
      if (request?.type === 'vote') expect(request.ticket).toBeGreaterThanOrEqual(0)
      return request !== undefined
    },
  },
  'a deploy response': {
    valid: [deploy.encode({ vote: 'taken', other: 'id-h2', view: 'usable', released: [7, 1] })],
    parse: (bytes) => {
      const response = deploy.readResponse(bytes)
      expect([undefined, 'granted', 'queued', 'taken', 'expired']).toContain(response?.vote)
      return response !== undefined
    },
  },
  'a drain request': {
    valid: [Buffer.from(JSON.stringify({ ticket: 3 }))],
    parse: (bytes) => drainTurns.TOPIC_DRAIN.read(bytes) !== undefined,
  },
  'a drain response': {
    valid: [Buffer.from(JSON.stringify({ isFirst: false, digest: 7, hasPaused: true }))],
    parse: (bytes) => drainTurns.readResponse(bytes) !== undefined,
  },
  'a request for sticky clients': {
    valid: [Buffer.from(JSON.stringify({ services: [7], slotCount: 8, slots: 'AQ==', pinned: 2 }))],
    parse: (bytes) => {
      const request = TOPIC_HELD.read(bytes)
      if (request !== undefined)
        expect([request.slotCount > 0, request.pinned <= HELD_CLIENTS_MAX]).toEqual([true, true])
      return request !== undefined
    },
  },
  'a list of sticky clients': {
    valid: [encodeClients(Uint32Array.of(1, 0xffff_ffff))],
    parse: (bytes) => Buffer.from(bytes).equals(encodeClients(Uint32Array.from(readClients(bytes)))),
  },
  'a port report': {
    valid: [
      resultOf(
        encodePorts(
          new Map([
            ['tcp/22', 'a process'],
            ['udp/53', 'a hostPort'],
          ]),
        ),
      ),
    ],
    parse: (bytes) => {
      const ports = resultOf(decodePorts(bytes))
      const again = resultOf(encodePorts(ports))
      expect(resultOf(decodePorts(again))).toEqual(ports)
      return Buffer.from(bytes).equals(again)
    },
  },
  'a hash key response': {
    valid: [HASH_KEY],
    parse: (bytes) => {
      const read = (advertised: Uint8Array) => readHashKey(bytes, `01234567${hash('sha256', advertised).slice(0, 16)}`)
      // A malicious peer can advertise the id of any bytes.
      expect(read(bytes) !== undefined).toBe(bytes.length === HASH_KEY.length)
      const key = read(HASH_KEY)
      if (key !== undefined) expect(key).toEqual({ bytes: HASH_KEY, origin: '01234567' })
      return key !== undefined
    },
  },
  'a key rotation request': {
    valid: [json({ step: SIGNED, secret: HEX })],
    parse: (bytes) => TOPIC_ROTATION.read(bytes) !== undefined,
  },
  'a key rotation response': {
    valid: [json({ key: HEX, nonce: 'n', operatorKeys: [SIGNED.signer], pending: SIGNED, problem: 'x', secret: HEX })],
    parse: (bytes) => readRotationResponse(bytes) !== undefined,
  },
  'a key rotation step': {
    valid: [json({ action: 'use', oldKey: HEX, newKey: HEX, nodes: [ID], from: ID, to: ID, nonce: 'n' })],
    parse: (bytes) => readStep(textOf(bytes)) !== undefined,
  },
  'the signed text of a document header': {
    valid: [Buffer.from(SIGNED.text)],
    parse: (bytes) => {
      const header = parseHeader({ ...SIGNED, text: textOf(bytes) })
      if (header !== undefined) expect(describeDocument(header)).not.toMatch(/\p{Cc}/u)
      return header !== undefined
    },
  },
  'a document body with a correct hash': {
    valid: [Buffer.from(DOCUMENT.signed.body)],
    parse: (bytes) => {
      const body = textOf(bytes)
      const text = JSON.stringify({ ...DOCUMENT, bodyBytes: Buffer.byteLength(body), bodySha256: hash('sha256', body) })
      return parseSignedDocument({ header: { ...SIGNED, text }, body }) !== undefined
    },
  },
  'a list of services': {
    valid: [
      { name: 'web', protocol: 'TCP', port: '443', allow: ['::/0'], check: { type: 'web', learn: true, reuse: true } },
      { protocol: 'udp', port: 53, targetPort: 53, nodes: ['role=dns'], check: { type: 'dns' } },
      { protocol: 'tcp', port: 5_432, containers: ['app=db'], check: { use: 'primary' } },
    ].map((service) => json([service])),
    parse: (bytes) => {
      const entries = fromJson(bytes)
      return Array.isArray(entries) && readEntries(entries).findings.length === 0
    },
  },
  'a join token with a correct checksum': {
    valid: [
      json({
        from: 'h1',
        addresses: ['10.1.0.1'],
        port: 7600,
        holderSeed: HEX,
        issuerKey: HEX,
        cluster: HEX,
        expiresAtMs: 1,
      }),
    ],
    parse: (bytes) => {
      const payload = deflateRawSync(bytes).toString('hex')
      return succeedsOr('E_TOKEN_INVALID', () => {
        const token = decodeToken(`dpr2.${payload}.${hash('sha256', payload).slice(0, 8)}`)
        expect(`${idOfToken(token)} ${new Date(token.expiresAtMs ?? 0).toISOString()} ${token.from}`).toMatch(
          /^[ -~]+$/u,
        )
      })
    },
  },
  'the grant for a join token': {
    valid: [json({ from: 'h1', key: HEX, seeds: ['h1'], settings: { operatorKeys: [SIGNED.signer] }, omitted: ['a'] })],
    parse: (bytes) => {
      const grant = readGrant(bytes)
      if (grant !== undefined) expect([grant.from, ...grant.seeds, ...grant.omitted].join()).toMatch(/^[ -~]+$/u)
      return grant !== undefined
    },
  },
  'a request about join tokens': {
    valid: [json({ revoke: HEX.slice(0, 12) })],
    parse: (bytes) => TOPIC_TOKENS.read(bytes) !== undefined,
  },
  'a list of join tokens': {
    valid: [json({ tokens: [{ id: HEX.slice(0, 12), createdAtMs: 1, expiresAtMs: 2 }], was: 'valid' })],
    parse: (bytes) => {
      const response = readTokensResponse(bytes)
      for (const { id, createdAtMs, expiresAtMs } of response?.tokens ?? [])
        expect([id, ...[createdAtMs, expiresAtMs ?? 0].map((ms) => new Date(ms).toISOString())].join()).toMatch(
          /^[!-~]+$/u,
        )
      return response !== undefined
    },
  },
  'a reply to an address probe': {
    valid: ['SA', 'RA'].map((flags) =>
      tcpPacket({ flags, destinationPort: ARRIVAL_FIRST_PORT, acknowledgement: ADDRESS_PROBE_SEQUENCE + 1 }),
    ),
    parse: (bytes) => {
      const view = new IpView()
      return view.parse(bytes, 0, bytes.length) === 0 && addressProbeReply(view) !== undefined
    },
  },
  ...answersAboutAHost(),
  'a cluster-wide policy': {
    valid: [policyBytes(POLICY)],
    parse: (bytes) => {
      const policy = policyFrom(bytes)
      if (policy !== undefined) expect(policyFrom(policyBytes(policy))).toEqual(policy)
      return policy !== undefined
    },
  },
}

function resultOf<Result>(steps: Generator<void, Result>): Result {
  for (;;) {
    const { done, value } = steps.next()
    if (done) return value
  }
}

function evidenceParser(schema: Parameters<typeof evidence.readMessage>[0], message: unknown) {
  return {
    valid: [Buffer.from(JSON.stringify(message))],
    parse: (bytes: Uint8Array) => evidence.readMessage(schema, bytes) !== undefined,
  }
}

/** Parsers that read the questions and answers of a topic, by its name in the code; some of either have no words. */
const TOPICS: Readonly<Record<string, readonly string[]>> = {
  TOPIC_PULL: ['a flow sync request', 'a flow sync page'],
  TOPIC_LATE: ['a flow sync page'],
  TOPIC_SESSIONS: ['a flow sync page'],
  TOPIC_WHO: ['a flow lookup request', 'a flow lookup response'],
  TOPIC_OVER: ['a closed-flow notification'],
  TOPIC_LONG_LIVED: ['a list of long-lived connections'],
  TOPIC_CLUSTER_QUERY: ['a cluster query', ...clusterQuery.SUBJECTS.map(answerAbout)],
  TOPIC_RELEASE: ['a VIP release request', 'a VIP release response'],
  TOPIC_HANDSHAKE: ['a request about a failed handshake'],
  TOPIC_BANS_PUSH: ['a page of bans'],
  TOPIC_BANS_PULL: ['a request for bans', 'a page of bans'],
  TOPIC_DOCUMENT_HEADER: ['a document header', 'the signed text of a document header'],
  TOPIC_DOCUMENT_PAGE: ['a request for a document page', 'a document body with a correct hash', 'a list of services'],
  TOPIC_DEPLOY: ['a deploy request', 'a deploy response'],
  TOPIC_DRAIN: ['a drain request', 'a drain response'],
  TOPIC_RESPONSES: ['a request about web responses', 'a report of web responses'],
  TOPIC_HELD: ['a request for sticky clients', 'a list of sticky clients'],
  TOPIC_PORTS: ['a port report'],
  TOPIC_PATH_TEST: ['a path test request', 'a list of sent test probes', 'a list of arrived test probes'],
  TOPIC_CONFIG_REPORT: ['a document report'],
  TOPIC_CONFIG_TRIAL: ['a trial request', 'a trial result'],
  TOPIC_CONFIG_VALIDATE: ['a page of services to validate', 'a list of services', 'a validation result'],
  TOPIC_CONVERGENCE: ['a convergence report'],
  TRAFFIC_QUERY: ['a traffic query', 'a traffic report'],
  SERVER_QUERY: ['a server query', 'a server finding'],
  SERVICE_KEYS_QUERY: ['a request for service keys', 'a list of service keys'],
  PROBE_QUERY: ['a list of probe results'],
  TOPIC_HASH_KEY: ['a hash key response'],
  TOPIC_ROTATION: ['a key rotation request', 'a key rotation step', 'a key rotation response'],
  TOPIC_TOKENS: ['a request about join tokens', 'a list of join tokens'],
  TOPIC_POLICY: ['the active policy of a peer'],
  TOPIC_REACH: ['the address at which a peer sees this node'],
}

test('every RPC topic has a fuzzed parser', () => {
  const sources = readdirSync(join(import.meta.dirname, '../node'), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.ts'))
    .map((name) => readFileSync(join(import.meta.dirname, '../node', name), 'utf8'))
  const served = sources.flatMap((text) =>
    Array.from(
      text.matchAll(/(?:\.onAsk\((?!topic)|onReport\(|answerPeers\(membership,)\s*([\w.]+)/gu),
      ([, topic]) => topic!,
    ),
  )
  expect(served.toSorted()).toEqual(Object.keys(TOPICS).toSorted())
  expect(Object.keys(PARSERS)).toEqual(expect.arrayContaining(Object.values(TOPICS).flat()))
})

describe('untrusted bytes', () => {
  test.each(Object.entries(PARSERS))('%s', (_, parser) => fuzz(parser))
})

/** Words of right questions, and some that are in nobody's interest. */
const WORDS = [
  ...FLOWS_PARAMS,
  'published',
  'follow',
  '__proto__',
  'tcp',
  'udp/',
  '10.9.0.9',
  '10.1.0.101',
  '2001:db8::9',
  '::',
  '[',
  ']',
  '%eth0',
  '/16',
  '/33',
  ':80',
  ':65536',
  '65536',
  '256',
  ':',
  '/',
  ',',
  'established',
  'half-open',
  'true',
  'false',
  'seen',
  '-1',
  '0',
  '1e9',
  '999999999999999999999',
  '',
  ' ',
  '\0',
  '\u202e',
  'é',
  '٣',
  '\ud800',
  'x'.repeat(5_000),
  '.'.repeat(2_000),
]

const QUESTIONS: Readonly<Record<string, (words: Record<string, string>) => unknown>> = {
  flows: (words) => {
    const { limit } = flowsRequest(words)
    expect(limit >= 0 && limit <= 2 ** 24).toBe(true)
  },
  trace: (words) => {
    const { client, published } = traceRequest(words)
    for (const { address, port = 0 } of [client, published])
      expect(address >>> 0 === address && port <= 65_535).toBe(true)
  },
  'maximum event age': (words) => expect(clusterQuery.readWhole(words, 'limit') ?? 0).toBeGreaterThanOrEqual(0),
  'follow duration': ({ limit = '' }) => expect(followSeconds(limit)).toBeGreaterThan(0),
  'policy change': (words) => expect(policyFrom(policyBytes(changedPolicy(POLICY, words)))).toBeDefined(),
}

test('responses to a web check: at most a three-digit status', async () => {
  const random = mulberry32(SEED)
  const valid = Buffer.from('HTTP/1.1 103 A\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok')
  await using server = createServer((socket) =>
    socket
      .on('error', () => undefined)
      .resume()
      .end(damaged(valid, random)),
  )
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { address, port } = server.address() as AddressInfo
  const request = { endpoints: { address }, port, host: 'a', path: '/', tls: undefined, timeoutMs: 300_000 }
  // A connection costs far more than the other parsers' inputs.
  for (let i = 0; i < COUNT / 20; i++) {
    const { head } = await httpGet({ ...request, signal: new AbortController().signal }, 'body')
    expect(String(typeof head === 'object' ? head.status : head)).toMatch(/^(?:\d{1,3}|closed|not-http)$/u)
  }
})

describe('control socket parameters', () => {
  const right: Record<string, string> = {
    client: '10.9.0.9:40000',
    published: '10.1.0.101:80',
    protocol: 'tcp',
    limit: '5',
    name: 'ring',
  }
  const asked: Readonly<Record<string, readonly string[]>> = {
    flows: ['client', 'protocol', 'limit'],
    trace: ['client', 'published', 'protocol'],
    'maximum event age': ['limit'],
    'follow duration': ['limit'],
    'policy change': ['name'],
  }

  test.each(Object.entries(QUESTIONS))('%s: parsed, or rejected with a reason', (name, ask) => {
    const random = mulberry32(SEED)
    const outcomes = { understood: 0, refused: 0 }
    const text = (original = '') => {
      const [from, to] = [below(random, original.length + 1), below(random, original.length + 1)]
      return `${original.slice(0, from)}${pick(random, WORDS)}${original.slice(Math.max(from, to))}`
    }
    for (let i = 0; i < COUNT; i++) {
      const words = Object.fromEntries(
        asked[name]!.map((word) => [word, random() < 0.6 ? right[word]! : text(right[word])]),
      )
      if (random() < 0.2) words[pick(random, WORDS)] = text()
      try {
        ask(words)
        outcomes.understood++
      } catch (error) {
        expect(error, `FUZZ_SEED=${SEED}, number ${i}: ${JSON.stringify(words)}`).toMatchObject({ code: 'E_USAGE' })
        outcomes.refused++
      }
    }
    expect(Math.min(outcomes.understood, outcomes.refused)).toBeGreaterThan(COUNT / 50)
  })
})
