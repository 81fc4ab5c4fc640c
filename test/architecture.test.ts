/** Checks the list of source folders and what each may import. See "Folders" in docs/architecture.md. */
import { readdirSync, readFileSync } from 'node:fs'
import { basename, dirname, join, relative, resolve } from 'node:path'
import { describe, expect, it } from 'vitest'

const ROOT = resolve(import.meta.dirname, '..')
const ROOMS = ['policy', 'gossip', 'system', 'datapath', 'node', 'cli', 'lab'] as const
type Room = (typeof ROOMS)[number]

/** Rooms that each room may import, besides itself. */
const MAY_IMPORT: Readonly<Record<Room, readonly Room[]>> = {
  policy: [],
  gossip: ['system'],
  system: [],
  datapath: ['system'],
  node: ['policy', 'gossip', 'system', 'datapath'],
  lab: ['policy', 'gossip', 'system', 'datapath', 'node'],
  cli: ['node', 'lab'],
}

/**
 * The folders of the other rooms, each with those of the same room that it may import; types cost nothing and may come
 * from anywhere in the room. Each folder may import the room's own files (its face), and those may import the folders.
 */
const FOLDERS: Readonly<Record<string, readonly string[]>> = {
  'policy/requests': [],
  'gossip/members': [],
  'gossip/links': ['members'],
  'system/ip': [],
  'system/files': [],
  'system/linux': ['ip', 'files'],
  'system/sockets': ['ip', 'linux'],
  'datapath/packet': [],
  'datapath/flows': [],
  'datapath/requests': [],
  'datapath/rules': ['packet', 'flows', 'requests'],
  'datapath/linux': ['packet'],
  'datapath/paths': ['packet', 'linux'],
  'datapath/kernel': ['packet', 'flows', 'rules', 'linux'],
  'datapath/tun': ['packet', 'flows', 'rules', 'paths', 'linux', 'kernel', 'requests'],
  'datapath/delivery': ['packet', 'rules', 'linux', 'kernel', 'tun', 'requests'],
  'datapath/host': ['packet', 'paths', 'linux', 'kernel', 'tun', 'delivery'],
  'lab/charts': [],
  'lab/server': [],
  'lab/harness': [],
  'lab/cloud': [],
  'lab/package': [],
  'lab/simulate': ['charts'],
  'lab/invariants': [],
  'lab/world': ['simulate', 'invariants', 'cloud'],
  'lab/load': ['server', 'simulate'],
  'lab/bench': ['charts', 'server', 'harness', 'simulate', 'load', 'world'],
  'lab/demo': ['server', 'load', 'world', 'bench'],
}

/** The layers of node/ from the bottom up. A file's layer is its first folder. */
const NODE_LAYERS = ['base', 'host', 'state', 'routing', 'features', 'control', 'interfaces', 'daemon']

/** The files of datapath/ that every folder of node/ may import: interfaces, and the values that pass through them. */
const DATAPATH_CONTRACT = /^datapath\/(?:(?:datapath|snapshot|counters|host\/plan|paths\/path-states)\.ts$|flows\/)/u
/** The other files that node/ may import, each with the folders that use it. */
const DATAPATH_USERS: Readonly<Record<string, readonly string[]>> = {
  'delivery/delivery': ['delivery', 'host', 'linux'],
  'delivery/layout.generated': ['linux'],
  'delivery/local-routes': ['links', 'linux'],
  'delivery/overrides': ['delivery'],
  'delivery/prober': ['delivery'],
  'delivery/routes': ['delivery', 'evidence'],
  'delivery/service-slots': ['control', 'delivery', 'requests', 'roles', 'routing'],
  'delivery/table-size': ['linux'],
  'delivery/translation-table': ['daemon', 'linux', 'wiring'],
  'host/dry-run': ['doctor'],
  'host/host-context': ['daemon', 'files'],
  'host/host-setup': ['control', 'daemon', 'host', 'linux', 'start'],
  'host/interfaces': ['doctor', 'host', 'links', 'linux', 'start'],
  'host/loopback-hook': ['linux'],
  'host/nft-matches': ['linux'],
  'host/old-release': ['linux', 'start'],
  'host/routed-rules': ['control', 'doctor', 'routing'],
  'host/wireguard': ['doctor', 'state', 'wireguard'],
  'kernel/bypass': ['linux'],
  'kernel/check-cgroup': ['checks', 'schema'],
  'kernel/filters-layout.generated': ['checks', 'linux'],
  'kernel/fallback': ['control', 'doctor', 'host', 'linux'],
  'kernel/fallback-screening': ['control'],
  'kernel/floating-filter': ['control', 'floating-ips', 'host', 'linux'],
  'kernel/loader/classifier': ['host'],
  'kernel/loader/program-info': ['doctor'],
  'kernel/programs': ['doctor', 'host', 'linux'],
  'kernel/push-trigger': ['linux'],
  'kernel/socket-lookup': ['published-ports'],
  'kernel/state/kernel-memory': ['linux'],
  'kernel/state/lifted-lists': ['linux'],
  'kernel/udp-tunnels': ['control', 'host', 'linux'],
  'linux/tc': ['doctor'],
  'packet/address-probe': ['drain'],
  'packet/affinity-hash': ['wiring'],
  'packet/checksum': ['published-ports'],
  'packet/client-probe': ['resets'],
  'packet/ip-view': ['published-ports'],
  'paths/address-prober': ['host', 'linux', 'reachability'],
  'paths/anycast-beacons': ['host', 'linux', 'vips'],
  'paths/client-prober': ['host', 'linux'],
  'paths/client-resetter': ['linux'],
  'paths/host-ping': ['host', 'linux', 'reachability'],
  'paths/neighbours': ['api', 'host', 'linux', 'reachability'],
  'paths/translated-servers': ['host', 'linux'],
  'requests/layout.generated': ['requests'],
  'requests/live-choice': ['requests'],
  'requests/push-table': ['host', 'requests'],
  'requests/request-meter': ['requests'],
  'requests/service-counters': ['requests'],
  'rules/owner-answer': ['reachability'],
  'tun/hairpin-device': ['checks', 'host', 'linux', 'published-ports'],
  'tun/worker-datapath': ['host', 'linux'],
}

/** Packages that the light commands must not load. */
const HEAVY = /^(libp2p|@libp2p\/|koffi|fastify|pino)/

interface Import {
  from: string
  to: string
  typeOnly: boolean
  dynamic: boolean
  /** The imported values, if the import lists them. */
  names?: string[] | undefined
}

function filesOf(directory: string): string[] {
  return readdirSync(join(ROOT, directory), { recursive: true, encoding: 'utf8' })
    .filter((name) => name.endsWith('.ts'))
    .map((name) => join(directory, name))
}

function importsOf(file: string): Import[] {
  const text = readFileSync(join(ROOT, file), 'utf8')
  const found: Import[] = []
  for (const [, type, clause, target] of text.matchAll(/^(?:import|export)\s+(type\s)?([^'"]*?)from\s+'([^']+)'/gm)) {
    const names = clause!.replaceAll(/\btype \w+/g, '').match(/\w+/g) ?? undefined
    found.push({ from: file, to: target!, typeOnly: type !== undefined, dynamic: false, names })
  }
  for (const [, target] of text.matchAll(/^import\s+'([^']+)'/gm)) {
    found.push({ from: file, to: target!, typeOnly: false, dynamic: false })
  }
  for (const [, target] of text.matchAll(/\bimport\(\s*'([^']+)'/g)) {
    found.push({ from: file, to: target!, typeOnly: false, dynamic: true })
  }
  return found.map((entry) =>
    entry.to.startsWith('.') ? { ...entry, to: relative(ROOT, resolve(ROOT, dirname(file), entry.to)) } : entry,
  )
}

function roomOf(path: string): Room | undefined {
  return ROOMS.find((room) => path.startsWith(`${room}/`))
}

/** `room/folder` of a file; undefined for the room's own files. */
function folderOf(path: string): string | undefined {
  return Object.keys(FOLDERS).find((folder) => path.startsWith(`${folder}/`))
}

function layerOf(path: string): number {
  return NODE_LAYERS.indexOf(path.split('/')[1]!)
}

describe('folders', () => {
  it.each(Object.entries(FOLDERS))('%s imports only %j from its top-level folder', (folder, allowed) => {
    const files = filesOf(folder)
    expect(files.length, 'files found').toBeGreaterThan(0)
    const room = roomOf(folder)!
    const wrong = files
      .flatMap(importsOf)
      .filter(({ to, typeOnly }) => {
        const target = folderOf(to)
        if (typeOnly || target === undefined || target === folder || roomOf(target) !== room) return false
        return !allowed.includes(target.slice(room.length + 1))
      })
      .map(({ from, to }) => `${from} imports ${to}`)
    expect(wrong).toEqual([])
  })

  it('no unlisted folder exists', () => {
    const found = (['policy', 'gossip', 'system', 'datapath', 'node', 'lab'] as const).flatMap((room) =>
      readdirSync(join(ROOT, room), { withFileTypes: true })
        .filter((entry) => entry.isDirectory())
        .map(({ name }) => `${room}/${name}`)
        // One folder holds a script of earlier manuals.
        .filter((folder) => filesOf(folder).length > 0),
    )
    expect(found.toSorted()).toEqual([...Object.keys(FOLDERS), ...NODE_LAYERS.map((name) => `node/${name}`)].toSorted())
  })

  it('folders have no import cycles', () => {
    const below = (folder: string, seen: readonly string[]): string[] =>
      FOLDERS[folder]!.flatMap((name) => {
        const next = `${roomOf(folder)!}/${name}`
        return seen.includes(next) ? [[...seen, next].join(' → ')] : below(next, [...seen, next])
      })
    expect(Object.keys(FOLDERS).flatMap((folder) => below(folder, [folder]))).toEqual([])
  })
})

/**
 * Files that need each other at run time, and those on the way from one circle to another, with the files of these that each of
 * them needs.
 */
function circles(imports: readonly Import[]): Record<string, string[]> {
  let left = imports.filter(({ to, typeOnly, dynamic }) => !typeOnly && !dynamic && roomOf(to) !== undefined)
  for (let before = Infinity; left.length < before;) {
    before = left.length
    const [needing, needed] = [new Set(left.map(({ from }) => from)), new Set(left.map(({ to }) => to))]
    left = left.filter(({ from, to }) => needing.has(to) && needed.has(from))
  }
  return Object.fromEntries(
    [...Map.groupBy(left, ({ from }) => from)].map(([from, some]) => [from, some.map(({ to }) => to)]),
  )
}

describe('files', () => {
  it('have no import cycles', () => {
    const imports = ROOMS.flatMap(filesOf).flatMap(importsOf)
    expect(imports.length).toBeGreaterThan(1_000)
    expect(circles(imports)).toEqual({})
  })

  it.each(ROOMS.filter((root) => root !== 'lab'))('of %s have no import cycles, types included', (root) => {
    const imports = filesOf(root).flatMap(importsOf)
    expect(circles(imports.map((one) => ({ ...one, typeOnly: false })))).toEqual({})
  })
})

/** Modules that do I/O. */
const IO = [
  /^node:(?!(?:path|util|crypto|zlib|v8|stream|stream\/consumers|timers\/promises)$)/u,
  /^(?:fastify|koffi|multicast-dns|pino)$/u,
  /^system\/(?:linux|files|sockets(?!\/local-sockets))\//u,
  /^datapath\/(?:linux|kernel|tun|host(?!\/plan)|paths(?!\/path-states)|delivery(?!\/service-slots))\//u,
  /^gossip\/(?:shell|links\/(?!cluster-key))/u,
]
/** Exports that do no I/O, although their module does. */
const PURE_EXPORTS = new Set([
  'ANYCAST_DEVICE',
  'atSocket',
  'BlockList',
  'CONTROL_SOCKET',
  'createMembership',
  'hostHeader',
  'isIP',
  'isIPv4',
  'ok',
  'PROBE_ORIGIN',
  'problem',
  'schemeOf',
  'timedOut',
  'UNANNOUNCED',
  'UntrustedFile',
  'warning',
  'WIREGUARD_BYTES',
])
/** The daemon's code that does its own I/O. */
const BYPASSES_HOST = [
  // These run only if they are configured.
  'node/features/kubernetes/',
  'node/features/tunnels/wireguard/',
  // Runs only on a host that offers `DatapathChoice.transparent`.
  'node/features/tunnels/delivery/',
  // These read files of the installed package.
  'node/base/version.ts',
  'node/interfaces/console/assets.ts',
  // Supplies a default while the configuration is parsed.
  'node/base/config/wireguard-device.ts',
  // Lists the IPv6 addresses in the error for an IPv6 node IP that is not assigned.
  'node/host/links/host-facts.ts',
]

/** The value imports of these files and, in turn, of the source files that they import. */
function importsFrom(entries: readonly string[], isFollowed: (entry: Import) => boolean): Import[] {
  const files = new Set(entries)
  const found: Import[] = []
  for (const file of files) {
    const imports = importsOf(file).filter((entry) => !entry.typeOnly && isFollowed(entry))
    found.push(...imports)
    for (const { to } of imports) if (roomOf(to) !== undefined) files.add(to)
  }
  return found
}

describe('the Host', () => {
  it("is the daemon's only access to I/O", () => {
    const imports = importsFrom(
      ['node/daemon/daemon.ts', 'node/daemon/start/early-start.ts'],
      ({ from, names }) =>
        roomOf(from) === 'node' &&
        !BYPASSES_HOST.some((path) => from.startsWith(path)) &&
        names?.every((name) => PURE_EXPORTS.has(name)) !== true,
    )
    const files = [...new Set(imports.map(({ from }) => from))]
    expect(files.length).toBeGreaterThan(150)
    const wrong = imports.filter(({ to }) => IO.some((pattern) => pattern.test(to)))
    expect(wrong.map(({ from, to }) => `${from} imports ${to}`)).toEqual([])
    const globals = /(?<![.\w])(?:process\.(?:on|once|env|pid|exit|kill|hrtime|\w+Usage|std\w+)\b|fetch\()/u
    expect(files.filter((file) => globals.test(readFileSync(join(ROOT, file), 'utf8')))).toEqual([])
  })

  // lab/blocking-preload.ts watches the running daemon. This rule also covers the features that few tests run.
  it('gives no feature a write or a child process that blocks the thread', () => {
    const imports = importsFrom(['node/daemon/daemon.ts'], ({ from }) => !from.startsWith('node/host/'))
    const blocking = /^(?:(?:write|append|rm|mkdir|rename|spawn|exec)\w*Sync|writeFileAtomic|makeDirectory)$/u
    const features = imports.filter(({ from }) => roomOf(from) === 'node' && !from.startsWith('node/base/'))
    expect(features.length).toBeGreaterThan(500)
    expect(features.filter(({ names }) => names?.some((name) => blocking.test(name)))).toEqual([])
  })

  it('probes the network only for the one prober, which limits the rate', () => {
    const using = (pattern: RegExp): string[] =>
      filesOf('node').filter((file) => pattern.test(readFileSync(join(ROOT, file), 'utf8')))
    expect(using(/[pP]robes\.(?:neighbours|ping|isPortOpen|addresses)\b/u)).toEqual([
      'node/features/reachability/prober.ts',
    ])
    expect(using(/\bhost\.probes(?!\.)/u)).toEqual(['node/daemon/wiring/core.ts'])
  })

  it('loads neither the gossip transport nor the servers for the early start', () => {
    const imports = importsFrom(['node/daemon/start/early-start.ts', 'node/host/linux/early-host.ts'], () => true)
    expect(imports.length).toBeGreaterThan(100)
    expect(
      imports.filter(({ to }) => /^(?:@?libp2p|fastify|prom-client|multicast-dns|@aws-sdk|@smithy)/u.test(to)),
    ).toEqual([])
  })
})

/** Parts of working out who announces an address; only what makes claims may use them, and the one module. */
const VIP_OWNER_PARTS = /^import \{[^}]*\b(outranks|ClaimIndex|Announcers)\b/m
const WORKS_OUT_VIP_OWNERS = [
  'node/state/vip-owners.ts',
  'node/state/claims.ts',
  'node/features/ownership/vips/own-claims.ts',
  'node/features/ownership/vips/failover.ts',
  'node/features/ownership/floating-ips/claim.ts',
  'node/features/ownership/floating-ips/floating-ips.ts',
  'node/state/cluster-state-builder.ts',
]
/** Claims and routes as records have them; anybody else reads the rows of the picture. */
const RECORDED_CLAIMS = /\brecord\.(announces|anycast)\b/
const READS_RECORDED_CLAIMS = [
  ...WORKS_OUT_VIP_OWNERS,
  // The rows omit the routes of dead peers, which may be running beyond a partition.
  'node/state/anycast.ts',
  // Status shows what each member says of itself, as it is.
  'node/interfaces/status/status.ts',
]

describe('VIP ownership', () => {
  const using = (parts: RegExp): string[] =>
    filesOf('node').filter((file) => parts.test(readFileSync(join(ROOT, file), 'utf8')))

  it('is computed by one module, and no other module imports its internals', () => {
    const found = using(VIP_OWNER_PARTS)
    expect(found).toContain(WORKS_OUT_VIP_OWNERS[0])
    expect(found.filter((file) => !WORKS_OUT_VIP_OWNERS.includes(file))).toEqual([])
  })

  it('is read from the cluster state, not from member records', () => {
    const found = using(RECORDED_CLAIMS)
    expect(found).toContain(WORKS_OUT_VIP_OWNERS[0])
    expect(found.filter((file) => !READS_RECORDED_CLAIMS.includes(file))).toEqual([])
  })
})

describe('top-level folders', () => {
  it.each(ROOMS)('%s imports only allowed folders', (room) => {
    const files = filesOf(room)
    expect(files.length, 'files found').toBeGreaterThan(3)
    const wrong = files
      .flatMap(importsOf)
      .filter(({ to }) => {
        const target = roomOf(to)
        return target !== undefined && target !== room && !MAY_IMPORT[room].includes(target)
      })
      .map(({ from, to }) => `${from} imports ${to}`)
    expect(wrong).toEqual([])
  })

  it('the folders of node/ import only lower layers, types included', () => {
    const imports = filesOf('node')
      .flatMap(importsOf)
      .filter(({ to }) => roomOf(to) === 'node')
    expect(imports.filter(({ typeOnly }) => typeOnly).length).toBeGreaterThan(100)
    const upward = imports.filter(({ from, to }) => layerOf(to) > layerOf(from))
    expect(upward.map(({ from, to }) => `${from} imports ${to}`)).toEqual([])
  })

  it('every file of node/ is in a layer', () => {
    expect(filesOf('node').filter((file) => layerOf(file) < 0)).toEqual([])
  })

  it('sibling folders of node/ have no import cycles, types included', () => {
    const between = filesOf('node')
      .flatMap(importsOf)
      .filter(({ to }) => roomOf(to) === 'node')
      .flatMap(({ from, to }) => {
        const [a, b] = [dirname(from).split('/'), dirname(to).split('/')]
        const depth = a.findIndex((name, i) => name !== b[i]) + 1
        if (depth === 0 || depth > b.length) return []
        return { from: join(...a.slice(0, depth)), to: join(...b.slice(0, depth)), typeOnly: false, dynamic: false }
      })
    expect(between.length).toBeGreaterThan(100)
    expect(circles(between)).toEqual({})
  })

  it('node/ imports only the listed files of datapath/', () => {
    const imports = filesOf('node')
      .flatMap(importsOf)
      .filter(({ to }) => roomOf(to) === 'datapath' && !DATAPATH_CONTRACT.test(to))
    const users = [...Map.groupBy(imports, ({ to }) => to.slice('datapath/'.length, -'.ts'.length))].map(
      ([file, some]) => [file, [...new Set(some.map(({ from }) => basename(dirname(from))))].toSorted()],
    )
    expect(Object.fromEntries(users)).toEqual(DATAPATH_USERS)
  })

  it('no file re-exports from another folder, which would hide a dependency', () => {
    const wrong = ROOMS.flatMap(filesOf).filter((file) =>
      /^export (?:type )?(?:\*|\{[^}]*\}) from '\.(?:\.|\/[^']*)\//mu.test(readFileSync(join(ROOT, file), 'utf8')),
    )
    expect(wrong).toEqual([])
  })

  it('no source file imports tests', () => {
    const wrong = ROOMS.flatMap(filesOf)
      .flatMap(importsOf)
      .filter(({ to }) => to.startsWith('test/'))
    expect(wrong).toEqual([])
  })

  it('policy is pure: no package, no built-in module, no clock, no randomness', () => {
    for (const file of filesOf('policy')) {
      const foreign = importsOf(file).filter(({ to }) => roomOf(to) !== 'policy')
      expect(foreign, file).toEqual([])
      expect(readFileSync(join(ROOT, file), 'utf8'), file).not.toMatch(/Math\.random|Date\.now|performance\./)
    }
  })

  it('gossip imports only modules of system/ that do no I/O', () => {
    const imports = importsFrom(filesOf('gossip'), () => true).filter(({ to }) => roomOf(to) === 'system')
    expect(imports.length).toBeGreaterThan(0)
    expect(imports.filter(({ to }) => IO.some((pattern) => pattern.test(to)))).toEqual([])
  })

  it('the CLI loads heavy dependencies lazily', () => {
    const seen = new Set<string>()
    const queue = ['cli/main.ts']
    const wrong: string[] = []
    for (let file = queue.pop(); file !== undefined; file = queue.pop()) {
      if (seen.has(file)) continue
      seen.add(file)
      for (const { from, to, typeOnly, dynamic } of importsOf(file)) {
        if (typeOnly) continue
        if (!dynamic && HEAVY.test(to)) wrong.push(`${from} loads ${to}`)
        const target = roomOf(to)
        // Commands are loaded lazily, yet each command must be light itself.
        if (target !== undefined && (!dynamic || to.startsWith('cli/'))) queue.push(to)
      }
    }
    expect(seen.size).toBeGreaterThan(10)
    expect(wrong).toEqual([])
  })
})
