import { chmodSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeEach, describe, expect, test, it } from 'vitest'
import type { LiveFlows } from '../../../../node/features/maintenance/drain/drain.ts'
import { Withdrawals } from '../../../../node/daemon/reload/withdrawals.ts'
import { earlyLinuxHost } from '../../../../node/host/linux/early-host.ts'
import { linuxFiles } from '../../../../node/host/linux/files.ts'
import { serviceTableOf } from '../../../../node/state/services/table.ts'
import { readClusterKeys, type ClusterKeys } from '../../../../node/features/members/cluster-keys.ts'
import { parseConfig } from '../../../../node/base/config/config.ts'
import { NodeError } from '../../../../node/base/errors.ts'
import { createLogger } from '../../../../node/base/log.ts'
import { reread } from '../../../../node/daemon/reload/reread.ts'
import { Reloader, type ReloaderParts } from '../../../../node/daemon/reload/reload.ts'
import { supervisorOf } from '../../../../node/host/process/supervisor.ts'
import { Warnings } from '../../../../node/base/warnings.ts'
import { generateClusterKey } from '../../../../gossip/links/cluster-key.ts'
import type { ConfigFile } from '../../../../node/base/config/keys.ts'
import { RECORD_BYTES_MAX } from '../../../../gossip/members/member-record.ts'
import { recordProblems } from '../../../../node/features/configuration/host-services.ts'
import { scratchDirectory } from '../../../scratch.ts'
import { memberOf } from '../../members.ts'
import { clusterStateOf } from '../../cluster-states.ts'

const ID = '12D3KooWLqLxEfJ9nDdEe8Kh8PFvNPQRYDQBwyL7CMM7HhVd5LsX'
let dir: string
beforeEach(() => {
  dir = scratchDirectory('reload')
})

function key(name: string, text = generateClusterKey()): string {
  const path = join(dir, name)
  writeFileSync(path, text, { mode: 0o600 })
  chmodSync(path, 0o600)
  return path
}

function config(gossip: object, rest: object = {}) {
  const tree = {
    name: 'h1',
    nodeAddress: '10.1.0.1',
    clusterKeyFile: join(dir, 'one'),
    stateDirectory: dir,
    publishedRanges: ['10.1.0.96/28'],
    services: [{ protocol: 'tcp', port: 80 }],
    gossip,
    ...rest,
  }
  return parseConfig(JSON.stringify(tree), 'c.yaml')
}

/** Creates a reloader, and records the name of each component that it updates. */
function reloader(before = config({}), next = config({}, { capacity: 2 })) {
  const announcedElsewhere: string[] = []
  const heard: string[] = []
  const told: string[] = []
  const warnings = new Warnings()
  const notified: string[] = []
  const log = createLogger({ level: 'silent', format: 'json' }, { write: () => undefined })
  const parts: ReloaderParts = {
    failover: { setHooks: () => undefined },
    names: { update: () => undefined },
    cluster: { keys: {} as ClusterKeys, policy: { isSet: false }, adopt: () => heard.push('cluster') },
    control: {
      adopt: ({ capacity, published }) =>
        heard.push(`control ${capacity}${published.map((one) => ` ${one}`).join('')}`),
      get clusterState() {
        const announces = announcedElsewhere.map((address) => ({ address, epoch: 1 }))
        return clusterStateOf({ members: [memberOf('h1', {}, { self: true }), memberOf('h2', { announces })] })
      },
    },
    drain: { live: async () => ({ at: () => 0, of: () => 0 }) },
    record: { setTransitionStep: () => undefined },
    obstacle: () => undefined,
    endExpired: async () => undefined,
    datapath: { setProbeKeys: (keys) => heard.push(`${keys.length} probe keys`) },
    health: { update: () => undefined },
    log,
    note: ({ type, why }) => told.push(`${type}: ${why}`),
    warnings,
    supervisor: supervisorOf({}, (message) => notified.push(message)),
  }
  return {
    reloader: new Reloader(earlyLinuxHost(), before, () => next, log),
    parts,
    heard,
    told,
    announcedElsewhere,
    warnings,
    notified,
  }
}

describe('the learned public IP', () => {
  const own = { publishNodeAddress: true, addressing: 'ipip', encryption: 'all' }
  const LEARNED = '203.0.113.1'

  test('applies until the configuration sets one, and is propagated only on change', async () => {
    key('one')
    let next = config({}, own)
    const heard: (string | undefined)[] = []
    const { parts } = reloader()
    const one = new Reloader(earlyLinuxHost(), next, () => next, parts.log)
    one.connect({ ...parts, control: { ...parts.control, adopt: ({ reachedAt }) => heard.push(reachedAt) } })
    expect([one.learnReach('10.1.0.1'), one.isReachLearned, heard]).toEqual([true, true, []])
    expect([one.learnReach(LEARNED), one.config.reachedAt]).toEqual([true, LEARNED])
    expect(await one.reload()).toEqual({ changed: [], needRestart: [] })
    expect([one.config.reachedAt, one.isReachLearned]).toEqual([LEARNED, true])
    expect([one.learnReach('10.1.0.1'), one.config.reachedAt]).toEqual([true, undefined])
    one.learnReach(LEARNED)
    next = config({}, { ...own, reachedAt: '203.0.113.2' })
    expect(await one.reload()).toEqual({ changed: ['reachedAt'], needRestart: [] })
    expect([one.config.reachedAt, one.isReachLearned]).toEqual(['203.0.113.2', false])
    expect(heard).toEqual([LEARNED, LEARNED, undefined, LEARNED, '203.0.113.2'])
  })

  test('is not applied if tunnels cannot cross NAT', () => {
    key('one')
    const { reloader: one } = reloader(config({}, { ...own, encryption: 'none', tunnels: 'ip' }))
    expect([one.learnReach(LEARNED), one.config.reachedAt, one.isReachLearned]).toEqual([false, undefined, false])
  })
})

test('a partly applied reload is explained in the status, the events and systemd, until the file matches', async () => {
  key('one')
  const { parts, told, warnings, notified } = reloader()
  let next = config({ port: 7_601 }, { capacity: 2 })
  const one = new Reloader(earlyLinuxHost(), config({}), () => next, parts.log)
  one.connect(parts)
  await one.reload()
  const text = 'configuration only partly reloaded (applied: capacity); restart the daemon to apply gossip.port'
  expect([warnings.texts, told, notified]).toEqual([[text], [`reloaded: ${text}`], [`STATUS=${text}`]])
  next = config({}, { capacity: 2 })
  await one.reload()
  expect([warnings.texts, notified.at(-1)]).toEqual([[], 'STATUS='])
})

test("a failed reload is explained in systemd's status line", async () => {
  const { reloader: one, parts, notified } = reloader()
  one.connect(parts)
  await expect(one.reload()).rejects.toThrow(NodeError)
  expect(notified).toEqual([expect.stringMatching(/^STATUS=reload failed, and nothing was applied: .*\/one/u)])
})

describe('a reload requested during startup', () => {
  const connected = (one: Reloader, parts: ReloaderParts) =>
    new Promise((resolve) => {
      one.onReload(resolve)
      one.connect(parts)
    })

  test('runs once after all components are connected', async () => {
    key('one')
    const { reloader: one, parts, heard, told } = reloader()
    await one.reloadQuietly()
    await one.reloadQuietly()
    expect(one.config.capacity).toBe(1)
    await connected(one, parts)
    expect(told).toEqual(['reloaded: configuration reloaded: capacity'])
    expect([one.config.capacity, heard]).toEqual([2, ['control 2', 'cluster', '1 probe keys']])
  })

  test('does not run unless requested', () => {
    const { reloader: one, parts, heard } = reloader()
    one.connect(parts)
    expect([one.config.capacity, heard]).toEqual([1, []])
  })

  test('does not abort startup if it fails', async () => {
    // The next configuration cannot be put in force: its key file is missing.
    const { reloader: one, parts, heard } = reloader()
    await one.reloadQuietly()
    await connected(one, parts)
    expect([one.config.capacity, heard]).toEqual([1, []])
  })
})

test('a withdrawn VIP stays configured while a peer announces it, because that peer has its connections', async () => {
  key('one')
  const published = ['10.1.0.101']
  const { reloader: one, parts, heard, announcedElsewhere } = reloader(config({}, { published }))
  one.connect(parts)
  await one.reloadQuietly()
  announcedElsewhere.push(...published)
  await one.finishWithdrawals()
  expect(heard).toEqual(['control 2 10.1.0.101', 'cluster', '1 probe keys'])
  announcedElsewhere.pop()
  await one.finishWithdrawals()
  expect(heard.at(-1)).toBe('control 2')
})

describe("a node's cluster keys", () => {
  test('come from all key files, with the primary key first', () => {
    key('one')
    const others = [key('two'), key('three')]
    const keys = readClusterKeys(linuxFiles, config({ otherClusterKeyFiles: others }))
    expect(keys.contents).toHaveLength(3)
    expect(new Set(keys.fingerprints).size).toBe(3)
    expect(new Set(keys.tags).size).toBe(3)
    const swapped = readClusterKeys(linuxFiles, {
      clusterKeyFile: others[0]!,
      gossip: config({}).gossip,
    })
    expect(swapped.fingerprints).toEqual([keys.fingerprints[1]])
  })

  test('a key that is in two files counts once', () => {
    const text = generateClusterKey()
    key('one', text)
    expect(readClusterKeys(linuxFiles, config({ otherClusterKeyFiles: [key('two', text)] })).contents).toHaveLength(1)
  })

  test("a fingerprint is only a prefix of the key's SHA-256", () => {
    key('one', `/key/swarm/psk/1.0.0/\n/base16/\n${'00'.repeat(32)}\n`)
    expect(readClusterKeys(linuxFiles, config({})).fingerprints).toEqual(['66687aad'])
  })
})

const NAMES = { server: '10.1.0.53', zone: 'example.org', records: ['example.org'], keyFile: '/etc/dpr/names.key' }

describe('rereading the configuration', () => {
  test('applies reloadable keys and lists those that need a restart', () => {
    key('one')
    const before = config({})
    const services = [{ protocol: 'tcp', port: 443 }]
    const rows: [gossip: object, rest: object, changed: string[], needRestart: string[]][] = [
      [{}, {}, [], []],
      [
        { allow: [ID], otherClusterKeyFiles: [key('two')] },
        { clusterKeyFile: key('three') },
        ['clusterKeyFile', 'gossip.allow', 'gossip.otherClusterKeyFiles'],
        [],
      ],
      [{ seeds: ['10.1.0.2:7600'] }, {}, [], ['gossip.seeds']],
      [{ mdns: true, port: 7601, allow: [ID] }, {}, ['gossip.allow'], ['gossip.mdns', 'gossip.port']],
      [{}, { name: 'h2', policy: { name: 'ring', slowStartMs: 0 } }, ['policy.name', 'policy.slowStartMs'], ['name']],
      [{}, { hooks: { announce: '/opt/announce' } }, ['hooks.announce'], []],
      [{}, { names: NAMES }, ['names'], []],
      [
        {},
        {
          published: ['10.1.0.101'],
          services,
          capacity: 2,
          load: { fullAt: 7 },
          log: { level: 'warn', format: 'pretty' },
        },
        ['capacity', 'load.fullAt', 'load.source', 'log.level', 'published', 'services'],
        ['log.format'],
      ],
    ]
    for (const [gossip, rest, changed, needRestart] of rows) {
      const found = reread(before, config(gossip, rest))
      expect([found.changed.toSorted(), found.needRestart.toSorted()]).toEqual([changed, needRestart])
    }
  })

  test("applies changed keys of an existing section, and the section's removal", () => {
    key('one')
    const before = config({}, { names: NAMES })
    const found = reread(before, config({}, { names: { ...NAMES, ttlSeconds: 60 } }))
    expect([found.changed, found.config.names?.ttlSeconds]).toEqual([['names.ttlSeconds'], 60])
    expect(reread(before, config({}))).toMatchObject({ changed: ['names'], needRestart: [] })
    expect(reread(before, config({})).config).not.toHaveProperty('names')
  })

  test('applies the reported keys and leaves the rest unchanged', () => {
    key('one')
    const before = config({ seeds: ['10.1.0.2:7600'] })
    const next = { capacity: 3, policy: { name: 'hash', slowStartMs: 1 }, log: { level: 'warn', format: 'pretty' } }
    const { config: now } = reread(before, config({ allow: [ID] }, next))
    expect(now).toEqual({
      ...before,
      capacity: 3,
      gossip: { ...before.gossip, allow: [ID] },
      policy: { ...before.policy, name: 'hash', slowStartMs: 1 },
      log: { ...before.log, level: 'warn' },
    })
    // Changes that wait for a restart are named again by the next reload.
    expect(reread(now, config({ allow: [ID] }, next)).needRestart.toSorted()).toEqual(['gossip.seeds', 'log.format'])
  })

  test('keeps the startup services with addressing nat', () => {
    key('one')
    const nat = { addressing: 'nat', publishedRanges: ['10.1.0.101/32'] }
    const next = { ...nat, services: [{ protocol: 'tcp', port: 443 }] }
    expect(reread(config({}, nat), config({}, next)).needRestart).toEqual(['services'])
  })

  test('defers a VIP that depends on a new range or a new node IP until the restart', () => {
    key('one')
    const before = config({}, { published: ['10.1.0.101'] })
    const wider = { publishedRanges: ['10.1.0.96/28', '10.1.0.112/28'], published: ['10.1.0.101', '10.1.0.113'] }
    const reloaded = reread(before, config({}, { ...wider, capacity: 2 }))
    expect(reloaded).toMatchObject({ changed: ['capacity'], config: { published: ['10.1.0.101'], capacity: 2 } })
    expect(reloaded.needRestart.toSorted()).toEqual(['published', 'publishedRanges'])
    const moved = { nodeAddress: '10.1.0.2', publishedRanges: ['10.1.0.1/32'], published: ['10.1.0.1'] }
    expect(reread(before, config({}, moved)).changed).toEqual([])
    const inOld = { publishedRanges: wider.publishedRanges, published: ['10.1.0.102'] }
    expect(reread(before, config({}, inOld))).toMatchObject({ changed: ['published'] })
  })

  test('reports a removed key', () => {
    key('one')
    const before = config({ mdns: false, allow: [ID] }, { attachments: [{ interface: 'eth0' }] })
    const { needRestart, config: now } = reread(before, config({}))
    expect(needRestart.toSorted()).toEqual(['attachments', 'gossip.mdns'])
    expect('allow' in now.gossip).toBe(false)
  })

  test('throws on an invalid key file', async () => {
    key('one')
    const made = reloader(config({}), config({ otherClusterKeyFiles: [key('two', 'nonsense')] }))
    made.reloader.connect(made.parts)
    await expect(made.reloader.reload()).rejects.toMatchObject({ code: 'E_CLUSTER_KEY_INVALID' })
  })
})

const P1 = '10.1.0.101'
const P2 = '10.1.0.102'
const TIMEOUT_MS = 30_000

/** Makes a configuration with these VIPs and ports of services. */
function serving(published: string[], ports: number[], anycast: string[] = []): ConfigFile {
  const services = ports.map((port) => ({ protocol: 'tcp', port }))
  const tree = { name: 'h1', nodeAddress: '10.1.0.1', publishedRanges: ['10.1.0.96/28'], published, services }
  return parseConfig(JSON.stringify({ ...tree, anycast, exits: { drainTimeoutMs: TIMEOUT_MS } }), 'c.yaml')
}

/** Counts of connections by address, and by port. */
function flows(counts: Record<string, number>): LiveFlows {
  return { at: (address) => counts[address] ?? 0, of: ({ port }) => counts[port] ?? 0 }
}
const nowhere = () => false

/** Returns the settings and the services of a configuration file. */
const partsOf = ({ services, ...settings }: ConfigFile) => [settings, serviceTableOf({ services }).all]
const inForce = (withdrawals: Withdrawals, file: ConfigFile) => [withdrawals.over(file), withdrawals.servicesOver(file)]

describe('a VIP or service removed from the configuration', () => {
  it('stays active while it has connections', () => {
    const withdrawals = new Withdrawals()
    const next = serving([P1], [80])
    withdrawals.note(serving([P1, P2], [80, 443]), next, 0)
    expect(withdrawals.names()).toEqual([P2, 'tcp/443'])
    expect(withdrawals.over(next).published).toEqual([P1, P2])
    const [kept, removed] = serviceTableOf(serving([P1], [80, 443])).all
    expect(withdrawals.servicesOver(next)).toEqual([kept, { ...removed, isWithdrawn: true }])
    expect(withdrawals.finish(flows({ [P2]: 3, 443: 1 }), nowhere, 1_000)).toBe(false)
    expect(withdrawals.finish(flows({ [P2]: 3 }), nowhere, 2_000)).toBe(true)
    expect(withdrawals.names()).toEqual([P2])
    expect(withdrawals.finish(flows({}), nowhere, 3_000)).toBe(true)
    expect([withdrawals.isEmpty, inForce(withdrawals, next)]).toEqual([true, partsOf(next)])
  })

  it('stays anycast while it is withdrawn', () => {
    const withdrawals = new Withdrawals()
    const next = serving([P1], [80])
    withdrawals.note(serving([P1], [80], [P2]), next, 0)
    expect([withdrawals.names(), inForce(withdrawals, next)]).toEqual([[P2], partsOf(serving([P1], [80], [P2]))])
    expect(withdrawals.finish(flows({ [P2]: 3 }), nowhere, 1_000)).toBe(false)
    expect(withdrawals.finish(flows({}), nowhere, 2_000)).toBe(true)
    expect([withdrawals.isEmpty, inForce(withdrawals, next)]).toEqual([true, partsOf(next)])
  })

  it('is removed after the drain timeout', () => {
    const withdrawals = new Withdrawals()
    withdrawals.note(serving([P1, P2], [80]), serving([P1], [80]), 0)
    expect(withdrawals.finish(flows({ [P2]: 3 }), nowhere, TIMEOUT_MS - 1)).toBe(false)
    expect(withdrawals.finish(flows({ [P2]: 3 }), nowhere, TIMEOUT_MS)).toBe(true)
  })

  it('keeps its deadline across reloads, and is restored if it is listed again', () => {
    const withdrawals = new Withdrawals()
    const [both, one] = [serving([P1, P2], [80]), serving([P1], [80])]
    withdrawals.note(both, one, 0)
    withdrawals.note(one, one, TIMEOUT_MS - 1)
    expect(withdrawals.copy().finish(flows({ [P2]: 3 }), nowhere, TIMEOUT_MS)).toBe(true)
    withdrawals.note(one, both, TIMEOUT_MS - 1)
    expect(withdrawals.isEmpty).toBe(true)
    expect(inForce(withdrawals, both)).toEqual(partsOf(both))
  })

  it('is released immediately if a peer lists it', () => {
    const withdrawals = new Withdrawals()
    withdrawals.note(serving([P1, P2], [80]), serving([P1], [80]), 0)
    expect(withdrawals.finish(flows({ [P2]: 3 }), (address) => address === P2, 0)).toBe(true)
  })
})

describe('with a shared document', () => {
  const shop = { name: 'shop', protocol: 'tcp', port: 443 }
  const named = [{ ...shop, check: { use: 'own' } }]

  function sharing(services: object[], keys: object = {}) {
    key('one')
    const made = reloader()
    let file = config({}, keys)
    const one = new Reloader(earlyLinuxHost(), file, () => file, made.parts.log)
    one.useShared(services)
    one.connect(made.parts)
    const reload = (changes: object) => {
      file = config({}, { ...keys, ...changes })
      return one.reload()
    }
    return { ...made, one, reload, first: () => one.services.current.table.all[0]! }
  }

  it('an outdated list of services blocks no reload, and is reported as not in force', async () => {
    const { one, reload, told, notified } = sharing([shop])
    expect(await reload({ capacity: 2 })).toEqual({ changed: ['capacity'], needRestart: [], notInForce: ['services'] })
    for (const text of [told.at(-1), notified.at(-1)]) expect(text).toContain('not in force')
    one.useShared(null)
    expect(notified.at(-1)).not.toContain('not in force')
  })

  const old = { ...shop, allow: ['10.0.0.0/8'], check: { type: 'tcp' } }
  const denied = { deny: ['192.0.2.1'] }

  it.each([
    ['shop (deny)', [{ ...old, ...denied }]],
    ['shop (allow)', [{ ...old, allow: ['10.0.0.0/9'] }]],
    ['shop (check)', [{ ...old, check: { type: 'http' } }]],
    ['tcp/25 (added)', [old, { protocol: 'tcp', port: 25 }]],
    ['shop (removed)', [{ ...old, name: 'store' }]],
  ])('a reload fails for the edit %s, and changes nothing', async (edit, services) => {
    const { one, reload } = sharing([shop], { services: [old] })
    await expect(reload({ services, capacity: 2 })).rejects.toThrow(`${edit} in the file is not in force`)
    expect(one.config.capacity).not.toBe(2)
    expect((await reload({ capacity: 2 })).changed).toEqual(['capacity'])
  })

  it.each<[string, object[], object, object]>([
    ['pastes the document', [shop], { services: [old] }, { services: [shop] }],
    [
      'repeats a change of the document',
      [{ ...shop, ...denied }],
      { services: [old] },
      { services: [{ ...old, ...denied }] },
    ],
    ['gives the old check a name', [shop], { services: [old] }, { checks: { own: old.check } }],
    [
      'changes a named check',
      [shop],
      { services: named, checks: { own: old.check } },
      { checks: { own: { type: 'http' } } },
    ],
    [
      'changes a check that the document uses',
      [{ ...shop, check: { use: 'shop' } }],
      { services: [old] },
      { services: [{ ...old, check: { type: 'http' } }] },
    ],
  ])('a reload accepts an edit that %s', async (_, shared, keys, edit) => {
    const { one, reload } = sharing(shared, keys)
    await reload(edit)
    one.useShared([{ ...shop, port: 444 }])
    expect((await reload({ ...edit, capacity: 2 })).changed).toEqual(['capacity'])
  })

  it('a reload changes a named check, but cannot remove it', async () => {
    const { reload, first } = sharing(named, { checks: { own: { type: 'tcp' } } })
    expect((await reload({ checks: { own: { type: 'http' } } })).changed).toEqual(['checks'])
    await expect(reload({ checks: undefined })).rejects.toThrow('does not fit the shared document')
    expect(first().check?.type).toBe('http')
  })

  it('services that do not fit in the member record are refused', () => {
    const { record } = memberOf('h1')
    const crowded = { ...record, name: 'x'.repeat(RECORD_BYTES_MAX - 5_000) }
    const services = Array.from({ length: 1_024 }, (_, i) => ({
      protocol: 'tcp' as const,
      port: i + 1,
      targetPort: 80,
    }))
    expect([recordProblems(record, services), recordProblems(crowded, services.slice(0, 1))]).toEqual([[], []])
    expect(recordProblems(crowded, services)[0]!.message).toContain(`the limit is ${RECORD_BYTES_MAX}`)
  })

  it('an existing problem blocks no reload, and a reload fixes it', async () => {
    const { one, reload, first } = sharing(named, { checks: { own: { type: 'https', ca: '/nonexistent/ca.pem' } } })
    await reload({ capacity: 2 })
    expect([first().check?.type, one.sharedProblems.length]).toEqual(['missing', 1])
    await reload({ checks: { own: { type: 'tcp' } } })
    expect([first().check?.type, one.sharedProblems.length]).toEqual(['tcp', 0])
  })

  it.each([
    ['/nonexistent/check', named, { checks: { own: { type: 'program', command: '/nonexistent/check' } } }],
    ['not executable', named, { checks: { own: { type: 'program', command: import.meta.filename } } }],
    ['not executable', named, { checks: { own: { type: 'program', command: import.meta.dirname } } }],
    ['/nonexistent/ca.pem', named, { checks: { own: { type: 'https', ca: '/nonexistent/ca.pem' } } }],
    ['no eBPF', [{ ...shop, targetPort: 8_443 }], {}],
    ['addressing: nat', [{ ...shop, port: 444 }], { addressing: 'nat', publishedRanges: ['10.1.0.101/32'] }],
  ])('a dry run reports %s, and changes nothing', (text, services, keys) => {
    const { one, parts, heard } = sharing([shop], keys)
    parts.obstacle = () => 'no eBPF'
    expect(one.checkShared([shop])).toEqual([])
    expect(one.checkShared(services).map(({ message }) => message)).toEqual([expect.stringContaining(text)])
    expect([heard, one.sharedProblems]).toEqual([[], []])
  })
})
