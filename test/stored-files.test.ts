/** Fuzzes the readers of stored files. A damaged file is ignored or refused with its error code, or its content is usable. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { ensureOperatorKey } from '../cli/operator-key.ts'
import { openJournal } from '../datapath/host/journal.ts'
import { generateIdentity, parseIdentity } from '../gossip/members/identity.ts'
import { parseServicesFile } from '../node/base/config/services-file.ts'
import { renderServices } from '../node/base/config/services-yaml.ts'
import { sentenceOf } from '../node/base/errors.ts'
import { createLogger } from '../node/base/log.ts'
import { Warnings } from '../node/base/warnings.ts'
import { ClientResets } from '../node/daemon/graceful-stop.ts'
import { readAccessPlan } from '../node/features/access/access-file.ts'
import { readClusterFacts } from '../node/features/configuration/cluster-file.ts'
import { loadDocument } from '../node/features/configuration/document-file.ts'
import { describeDocument } from '../node/features/configuration/document.ts'
import { readReplaced } from '../node/features/configuration/replaced-services.ts'
import { readSignedStep } from '../node/features/configuration/rotation/messages.ts'
import { readLists } from '../node/features/flows/resets/list-file.ts'
import { packConnections, unpackConnections } from '../node/features/flows/resets/list-messages.ts'
import { PassedChecks } from '../node/features/health/checks/passed-checks.ts'
import { BaselineFile } from '../node/features/health/responses/baseline-file.ts'
import { hasChanged } from '../node/features/health/responses/baseline.ts'
import { readState } from '../node/features/kubernetes/state-file.ts'
import { StoreFeed } from '../node/features/kubernetes/store-feed.ts'
import { digestOf } from '../node/features/members/cluster-keys.ts'
import { TokenStore } from '../node/features/members/join/token-store.ts'
import { readHashKeyFile, readRotationFile } from '../node/features/members/key-state.ts'
import { MembersFile } from '../node/features/members/members-file.ts'
import { initialState } from '../node/features/ownership/floating-ips/saved-state.ts'
import { RestartHistory } from '../node/features/members/restart-history.ts'
import { advertisedOf, readVerdicts } from '../node/features/ownership/roles/verdict-file.ts'
import { storedVips } from '../node/features/ownership/vips/kept-vips.ts'
import { readWireguardKey } from '../node/features/tunnels/wireguard/key-file.ts'
import { checkCredentials } from '../node/host/dns/open.ts'
import type { Files } from '../node/host/files.ts'
import { accessScript } from '../node/host/linux/access-rules.ts'
import { linuxFiles } from '../node/host/linux/files.ts'
import { loadOrCreateProxySecret, loadOrCreateToken } from '../node/interfaces/console/token.ts'
import { ServiceStore } from '../node/state/services/store.ts'
import { ipBytes } from '../system/ip/ip-text.ts'
import { COUNT, fuzz, json, succeedsOr, textOf } from './fuzzing.ts'
import { configOf, nodeOf, servicesOf, sliceOf } from './node/features/kubernetes/fixtures.ts'
import { temporaryDirectory } from './temporary.ts'
import { documentOf, OPERATOR } from './world/documents.ts'

const directory = temporaryDirectory('stored-files')
const bootId = 'boot'
const log = createLogger({ level: 'error', format: 'json' })
const PLACE = { stateDirectory: directory, runtimeDirectory: directory, log, warnings: new Warnings() }
const VIP = '10.1.0.101'
const VIPS = [VIP, '2001:db8::101']
const DOCUMENT = documentOf([{ protocol: 'tcp', port: 80 }])
const PACKED = Buffer.from(packConnections([{ client: 1, vip: 2, ports: 80 }])).toString('base64')
const RESPONSE = { status: 200, defects: ['untrusted'] }
const ACCEPTED = [{ response: RESPONSE, atMs: 1 }]
const BASELINE = { normal: RESPONSE, sinceMs: 1, replaced: RESPONSE, isBorrowed: true, accepted: ACCEPTED }
const SECRET = 'c2VjcmV0MDEyMzQ1Njc4OXNlY3JldDAx'
const HASHES = ['a'.repeat(64)]

/** `use` reads the file, uses its content as the daemon does, and returns whether there was any. */
const FILES: Record<string, { content: unknown; use: (files: Files) => boolean | Promise<boolean> }> = {
  // Only nft reads access.nft, so this row checks the script that DPR writes.
  'access.json and access.nft': {
    content: {
      interfaces: ['eth0'],
      vips: VIPS,
      nodeIps: ['10.1.0.1'],
      anchors: [{ vip: VIP, anchor: '10.2.0.1', isNodeIp: true }],
      elsewhere: [VIP],
      device: 'dpr0',
      clusterIps: ['10.1.0.2'],
      bans: [['192.0.2.0/24', 4e12]],
      lists: [{ allow: ['10.0.0.0/8'], deny: ['2001:db8::/32'] }],
      services: [{ protocol: 'udp', ports: [{ first: 53, last: 54 }], vips: VIPS, list: 0 }],
    },
    use: (files) => {
      const plan = readAccessPlan(files, directory)
      if (plan === undefined) return false
      for (const script of [accessScript(plan, true), accessScript(plan, false)]) {
        expect(script).not.toMatch(/undefined|[^\n -~]/u)
        expect(script.split('{')).toHaveLength(script.split('}').length)
        const undeclared = script
          .replace(/^(?:iifname|meta iifkind) (?:!= )?(?:"[^"\n]+"|\{(?: "[^"\n]+",?)+ \})/gmu, '')
          .match(/(?<=goto |@)[^\s,]+|"/gu)!
          .filter((name) => !script.includes(` ${name} {`))
        expect(undeclared, 'undeclared chains and sets, and stray quotes').toEqual([])
      }
      return true
    },
  },
  'connections.json': {
    content: { own: PACKED, peers: [{ id: 'a', bootId, list: 1, packed: PACKED, previous: PACKED }] },
    use: (files) => {
      const lists = readLists(files, directory)
      if (lists === undefined) return false
      for (const bytes of [lists.own, ...lists.peers.flatMap(({ packed, previous }) => [packed, previous])])
        for (const { ports } of unpackConnections(bytes, () => new Uint8Array(16))) expect(ports).toBe(ports >>> 0)
      return true
    },
  },
  'cluster.json': {
    content: { version: 1, value: { clusterKeys: ['0badc0de'], hasServed: true, source: 'files', hasLists: false } },
    use: (files) => readClusterFacts(files, directory).source === 'files',
  },
  'document-copy.json': {
    content: { version: 1, document: DOCUMENT.signed, highest: {}, clusterKeys: ['0badc0de'] },
    use: (files) => {
      const { stored } = loadDocument(files, directory)
      if (stored) expect(stored.document.services).toEqual(DOCUMENT.services)
      return stored !== undefined
    },
  },
  'document.json': {
    content: {
      version: 1,
      document: DOCUMENT.signed,
      highest: { [DOCUMENT.signer]: 1 },
      lost: { version: 1, by: 'h2', signedAtMs: 1, isReset: false, noticedAtMs: 2 },
    },
    use: (files) => {
      const { stored } = loadDocument(files, directory)
      if (stored) expect(stored.document.services).toEqual(DOCUMENT.services)
      if (stored?.lost) expect(describeDocument(stored.lost)).not.toMatch(/\p{Cc}/u)
      return stored !== undefined
    },
  },
  'replaced-services.json': {
    content: { node: 'h1', services: { web: { port: 'a', check: 'b' } } },
    use: (files) => {
      const replaced = readReplaced(files, directory)
      for (const keys of Object.values(replaced?.services ?? {})) expect(keys).toBeTypeOf('object')
      return replaced !== undefined
    },
  },
  'floating-ips.json': {
    content: {
      version: 1,
      bootId,
      provider: 'hook',
      spentReads: { requests: 1, atMs: 2 },
      record: { server: '7', addresses: [{ address: VIP, epoch: 1, isReady: true, isAssigned: true, isCutOff: true }] },
      takeovers: { [VIP]: { takenFrom: ['a'], hasSeenOwner: true } },
    },
    use: (files) => {
      const floatingIps = { provider: 'hook', addresses: [VIP], keyFile: '', moveTimeoutMs: 1 } as const
      const { record, spentReads } = initialState(files, { ...PLACE, floatingIps }, bootId)!
      expect(record.addresses).toMatchObject([{ address: VIP, isAssigned: false }])
      return spentReads !== undefined
    },
  },
  'hash-key.json': {
    content: { key: 'a'.repeat(32), origin: 'b'.repeat(8), clusterKeys: ['c'.repeat(8)] },
    use: (files) => {
      const { key } = readHashKeyFile(files, directory)
      expect([0, 16]).toContain(Buffer.from(key, 'hex').length)
      return key !== ''
    },
  },
  'join-tokens.json': {
    content: {
      version: 1,
      tokens: [
        {
          holderKey: HASHES[0],
          issuerSeed: HASHES[0],
          cluster: digestOf(Buffer.from(SECRET)),
          createdAtMs: 1,
          expiresAtMs: null,
          isRevoked: false,
        },
      ],
    },
    use: (files) => {
      const secret = () => Buffer.from(SECRET)
      const store = new TokenStore({
        ...PLACE,
        files: { ...files, stamp: () => '' },
        secret,
        onProblem: () => undefined,
      })
      const valid = store.valid()
      for (const { id } of valid)
        expect(store.find(id)).toMatchObject({ holderKey: { length: 32 }, issuerSeed: { length: 32 } })
      return valid.length > 0
    },
  },
  'key-rotation.json': {
    content: { step: JSON.stringify(DOCUMENT.signed.header), during: HASHES, secrets: HASHES, retired: HASHES },
    use: (files) => {
      const { step, secrets } = readRotationFile(files, directory)
      for (const secret of secrets) expect(Buffer.from(secret, 'hex')).toHaveLength(32)
      return readSignedStep(step) !== undefined
    },
  },
  'members.json': {
    content: {
      version: 1,
      members: [{ id: 'a', address: '10.1.0.2:7600', seenMs: 1 }],
      absent: { record: PACKED, more: [PACKED], savedMs: 1, key: 'k' },
      forgotten: { records: [{ bytes: PACKED, signature: PACKED }], key: 'k' },
    },
    use: async (files) => {
      const nowMs = () => 2
      const [known] = await MembersFile.load({ ...files, quarantine: () => undefined }, directory, nowMs, nowMs)
      for (const address of known.addresses()) expect(address).toMatch(/^\S+:\d+$/u)
      expect(known.records(['k'])?.ageMs ?? 0).toBeGreaterThanOrEqual(0)
      return known.forgotten(['k']).length > 0 && known.ids().includes('a')
    },
  },
  'passed-checks.json': {
    content: { version: 1, ports: [['tcp/80', [VIP]]] },
    use: (files) => new PassedChecks({ ...PLACE, files }).has({ protocol: 'tcp', port: 80 }, VIP),
  },
  'responses.json': {
    content: { version: 1, services: [['web', 7, [[VIP, BASELINE]]]] },
    use: (files) => {
      const baseline = new BaselineFile({ ...PLACE, files }, () => true).get({ service: 'web', page: 7, place: VIP })
      return baseline !== undefined && hasChanged(baseline, { status: 404, defects: [] }, 2)
    },
  },
  'served.json': {
    // The reader also takes `bootId` and `addresses` from host.json, which here has the same content.
    content: { ports: [80], shared: VIPS, anycast: VIPS, local: VIPS, drainMs: 5, bootId, addresses: VIPS },
    use: async (files) => {
      const end = () => expect.unreachable()
      const localClients = { list: async () => [], end }
      const resets = new ClientResets({ ...PLACE, files, bootId, end, localClients, isHostEnding: async () => true })
      await resets.localClients()
      return (await resets.ending()) !== undefined
    },
  },
  'restarts.json': {
    content: { bootId, crashes: 2, restarts: 2, wasAskedToExit: false },
    use: async (files) => {
      const history = new RestartHistory(files, directory, bootId)
      await history.leave(true)
      return history.loop !== undefined
    },
  },
  'verdicts.json': {
    content: {
      version: 1,
      bootId,
      verdicts: [{ service: 'db', ipv4: 'healthy', ipv6: 'refused', term: 1, isStandby: true }],
    },
    use: (files) => advertisedOf(readVerdicts(files, directory, bootId)).terms.size > 0,
  },
  'vips.json': {
    content: { version: 1, value: VIPS },
    use: (files) => {
      const { value } = storedVips({ ...PLACE, files })
      for (const vip of value ?? []) expect([4, 16]).toContain(ipBytes(vip).length)
      return value !== undefined
    },
  },
}

/** Fuzzes a reader that opens the file itself. That is slower, so it gets fewer inputs. */
function fuzzOnDisk(name: string, valid: Uint8Array, code: string, read: (path: string) => unknown): Promise<void> {
  const path = join(directory, name)
  const parse = (bytes: Uint8Array) => {
    writeFileSync(path, bytes, { mode: 0o600 })
    return succeedsOr(code, () => read(path))
  }
  return fuzz({ valid: [valid], parse }, COUNT / 10)
}

const NO_DISK = { exists: () => false, load: async (read: () => unknown) => read(), replace: async () => undefined }

describe('a damaged file', { tags: 'long' }, () => {
  test.each(Object.entries(FILES))('%s', (_, { content, use }) =>
    fuzz({
      valid: [json(content)],
      parse: (bytes) => use({ ...NO_DISK, read: () => Buffer.from(bytes) } as unknown as Files),
    }),
  )

  test('operator.key', () => {
    const pem = Buffer.from(OPERATOR.export({ type: 'pkcs8', format: 'pem' }))
    return fuzzOnDisk('operator.key', pem, 'E_OPERATOR_KEY', ensureOperatorKey)
  })

  test('identity.key', async () => {
    const parse = (bytes: Uint8Array) => succeedsOr('E_GOSSIP_IDENTITY', () => parseIdentity(bytes))
    await fuzz({ valid: [await generateIdentity()], parse }, COUNT / 10)
  })

  test('wireguard.key', () =>
    fuzzOnDisk('wireguard.key', Buffer.from(`${'A'.repeat(43)}=\n`), 'E_WIREGUARD_KEY', () =>
      readWireguardKey(directory),
    ))

  test.each([
    ['console.token', () => loadOrCreateToken(linuxFiles, directory)],
    ['console-proxy.conf', async () => (await loadOrCreateProxySecret(linuxFiles, directory)).secret],
  ])('%s', async (name, load) => {
    const secret = await load()
    const valid = Buffer.from(readFileSync(join(directory, name), 'utf8').replace(secret, SECRET))
    return fuzzOnDisk(name, valid, 'E_CONSOLE_TOKEN', async () => expect(await load()).toMatch(/^[\w-]{16,}$/u))
  })

  test('kubernetes.json', () => {
    const published = ['10.1.0.97']
    const services = servicesOf({ at: published })
    const valid = json({ services, slices: [sliceOf('a', { n1: 2 })], nodes: [nodeOf('n1')], published })
    const config = configOf()
    const parse = (bytes: Uint8Array): boolean => {
      writeFileSync(join(directory, 'kubernetes.json'), bytes, { mode: 0o600 })
      const { value } = readState(directory)
      const store = new ServiceStore()
      if (value !== undefined) new StoreFeed(config, store).replace(value)
      return store.current.table.all.length > 0
    }
    return fuzz({ valid: [valid], parse })
  })

  test('lost-services.yaml', () => {
    const services = [
      { name: 'web', protocol: 'tcp', port: 443, allow: ['::/0'], check: { type: 'http', path: '/up' } },
      { protocol: 'udp', ports: ['53-54'], vips: VIPS, nodes: ['role=dns'], check: { use: 'dns' } },
    ]
    const encode = (value: unknown) => Buffer.from(renderServices([value].flat()))
    const parse = (bytes: Uint8Array) =>
      succeedsOr('E_CONFIG_INVALID', () => {
        const read = parseServicesFile(textOf(bytes), 'lost')
        expect(parseServicesFile(renderServices(read), 'lost')).toEqual(read)
      })
    return fuzz({ valid: [encode(services)], parse, codec: { decode: () => services, encode } }, COUNT / 10)
  })

  test.each([
    ['BIND', 'rfc2136', `key "dpr" {\n  algorithm hmac-sha256;\n  secret "${SECRET}";\n};\n`],
    ['Knot', 'rfc2136', `key:\n  - id: dpr\n    algorithm: hmac-sha256\n    secret: ${SECRET}\n`],
    ['Cloudflare', 'cloudflare', `# DPR\nexport API_TOKEN="${SECRET}"\n`],
    ['Route 53', 'route53', `[default]\naws_access_key_id = ${SECRET}\naws_secret_access_key = ${SECRET}\n`],
  ] as const)('names.key for %s', async (_, provider, text) => {
    const warn = vi.spyOn(process, 'emitWarning')
    onTestFinished(() => warn.mockRestore())
    await fuzzOnDisk('names.key', Buffer.from(text), 'E_NAMES_KEY', async (keyFile) => {
      try {
        checkCredentials({ provider, keyFile, records: [], ttlSeconds: 30 })
      } catch (error) {
        expect(sentenceOf(error)).not.toContain(SECRET.slice(8, 24))
        expect(sentenceOf(error)).not.toMatch(/\p{Cc}/u)
        throw error
      }
    })
    // A warning of the YAML parser quotes the file.
    expect(warn).not.toHaveBeenCalled()
  })

  test('host.json', async () => {
    const open = () => openJournal(directory, 'dpr0', () => undefined)
    const entries = { addresses: VIPS, hasRoutedClients: true, loopback: { ownsQdisc: true, acceptLocal: 0 } }
    await (await open()).record((draft) => void Object.assign(draft, entries))
    await fuzzOnDisk('host.json', readFileSync(join(directory, 'host.json')), 'E_JOURNAL', open)
  })
})
