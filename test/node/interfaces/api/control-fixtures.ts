import { VERSION } from '../../../../node/base/version.ts'
import type {
  PathJson,
  PeerJson,
  RequestsJson,
  ServiceSettingsJson,
  StatusJson,
  PathModeJson,
} from '../../../../node/base/schema/control-api.ts'

export const WEB: ServiceSettingsJson = { service: 'tcp/80', protocol: 'tcp', ports: ['80'] }

export function peer(name: string, changes: Partial<PeerJson> = {}): PeerJson {
  return {
    name,
    id: `id-${name}`,
    status: 'alive',
    address: '10.1.0.1',
    load: 0.25,
    draining: false,
    healthy: true,
    services: [{ service: 'tcp/80', health: 'healthy', sinceMs: null }],
    self: false,
    segments: ['lan-a'],
    homes: [],
    announces: [],
    mode: 'mac',
    encrypted: false,
    eligible: true,
    statusForMs: 60_000,
    version: VERSION,
    flows: 12,
    reportAgeMs: 120,
    ...changes,
  }
}

export function requests(changes: Partial<RequestsJson> = {}): RequestsJson {
  return {
    inFlight: 12.4,
    perSecond: 310,
    meanMs: 40,
    capacity: 0.5,
    refusing: false,
    services: [
      { service: 'tcp/80', inFlight: 0.4, responses: 900, p50Ms: 0.25, p99Ms: 1_200 },
      { service: 'tcp/443', inFlight: 12, responses: 250_000, p50Ms: 35, p99Ms: 90 },
      { service: 'udp/53', inFlight: 0, responses: 0, p50Ms: null, p99Ms: null },
    ],
    ...changes,
  }
}

export function way(state: PathModeJson['state']): PathModeJson {
  return { state, answerAgeMs: 300, rttMicros: 120 }
}

export function path(name: string, changes: Partial<PathJson> = {}): PathJson {
  return {
    name,
    mode: 'mac',
    encrypted: false,
    open: true,
    why: 'common segment',
    mac: way('up'),
    ipip: way('up'),
    nat: null,
    tunnelMtu: 1_500,
    ...changes,
  }
}

export function status(changes: Partial<StatusJson> = {}): StatusJson {
  return {
    picture: 1,
    name: 'h1',
    id: 'id-h1',
    policy: 'above-average',
    datapath: 'tun',
    datapathReason: null,
    hook: null,
    announces: ['10.1.0.101'],
    homes: ['10.1.0.101'],
    addresses: [
      {
        address: '10.1.0.101',
        homes: ['h1'],
        announcer: 'h1',
        here: true,
        epoch: 1,
        forMs: 61_000,
        why: 'its home',
      },
    ],
    load: 0.5,
    loadSource: 'flows',
    clusterLoad: 0.25,
    activeFlows: 42,
    localLimit: 50,
    snapshotVersion: 7,
    steering: 'on',
    bypass: { active: true },
    workers: { count: 2 },
    encryption: null,
    unsure: false,
    lastExchangeAgeMs: 120,
    paths: [],
    members: { alive: 3, suspect: 0, dead: 1, left: 0 },
    keys: [{ fingerprint: 'a1b2c3d4', links: 2 }],
    hashKey: 'a1b2c3d4',
    allowed: null,
    services: [],
    serviceSettings: [],
    ejections: [],
    checks: [],
    uptimeMs: 65_000,
    pid: 4711,
    version: VERSION,
    counters: { local: 10, redirected: 20, received: 30, dropped: 3 },
    packets: { local: 1, mac: 2, ipip: 3, nat: 0, decapsulated: 4, tunnelBytes: 0, restored: 0, held: 5 },
    drops: { 'truncated-header': 1, 'bad-checksum': 2, 'no-service': 0 },
    events: { 'orphans-held': 4, 'arp-answered': 0 },
    conditions: [],
    evidence: { addresses: [], services: [] },
    warnings: [],
    warningsForMs: [],
    overloadedForMs: null,
    configuration: { source: 'files', document: null },
    ...changes,
  }
}
