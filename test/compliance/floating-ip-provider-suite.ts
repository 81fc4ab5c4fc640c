/** What every floating IP provider must do (node/host/floating-ips/provider.ts), and the cases for those with an HTTP API. */
import { once } from 'node:events'
import { chmodSync, writeFileSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { afterAll, beforeAll, beforeEach, expect, it, onTestFinished } from 'vitest'
import type { CloudServer, Fault } from '../../lab/cloud/api/account.ts'
import { startCloudApi, type CloudApi, type CloudApiOptions } from '../../lab/cloud/api/start.ts'
import type { FloatingIpSettings } from '../../node/base/config/keys.ts'
import { errorLines, NodeError } from '../../node/base/errors.ts'
import type { FloatingIpProvider } from '../../node/host/floating-ips/provider.ts'
import { openProvider } from '../../node/host/floating-ips/open.ts'
import { checkCredentials } from '../../node/host/floating-ips/provider-key.ts'
import { AddressLocked, RateLimited } from '../../node/host/provider-api/errors.ts'
import { untilPasses } from '../patience.ts'
import { temporaryDirectory } from '../temporary.ts'
import { disableRequestTimeouts } from '../timeouts.ts'

export const NEVER = new AbortController().signal
export const SERVERS = [1, 2, 3].map((n) => ({
  name: `web${n}`,
  addresses: [`10.1.0.${n}`, `2001:db8:${n}::1`],
  mac: `02:00:00:00:00:0${n}`,
  anchor: `10.1.1.${n}`,
})) satisfies CloudServer[]
/** The server on which the provider runs. */
const SELF = SERVERS[1]!
export const HOST = { name: SELF.name, addresses: ['172.17.0.1', ...SELF.addresses], macs: [SELF.mac] }

export interface Subject {
  api: CloudApiOptions['provider']
  /** The configured address, another address of the account, and an address that the account does not have. */
  addresses: readonly [own: string, other: string, unknown: string]
  /** Settings that differ from those for the emulated API. */
  settings?: (api: CloudApi) => Partial<FloatingIpSettings>
  /** Whether the addresses need an anchor. */
  isTranslated?: boolean
  /** Whether the API reports the end of a move. */
  awaitsMove: boolean
  hasDryRun: boolean
}

export interface Fixture {
  readonly api: CloudApi
  readonly keyFile: string
  /** The assignments that the network was asked for, each as `ADDRESS SERVER`. */
  moves: string[]
  /** Runs during each move. */
  duringMove: () => Promise<void>
  settings(changes?: Partial<FloatingIpSettings>): FloatingIpSettings
  open(changes?: Partial<FloatingIpSettings>): Promise<FloatingIpProvider>
}

/** Starts an API. Before each test, web1 has the configured address, and web3 has the other address. */
export function cloudFixture(subject: Subject): Fixture {
  const [address, other] = subject.addresses
  const keyFile = join(temporaryDirectory('floating-ip'), 'provider.key')
  let api: CloudApi
  const fixture: Fixture = {
    get api() {
      return api
    },
    keyFile,
    moves: [],
    duringMove: async () => undefined,
    settings(changes = {}) {
      const { addresses = [address] } = changes
      const anchors = Object.fromEntries(addresses.map((one) => [one, SELF.anchor]))
      const common = { addresses, keyFile, moveTimeoutMs: 900_000, ...(subject.isTranslated === true && { anchors }) }
      return { ...api.settings, ...common, ...subject.settings?.(api), ...changes }
    },
    open: (changes) => openProvider(fixture.settings(changes)),
  }
  disableRequestTimeouts()
  beforeAll(async () => {
    api = await startCloudApi({
      provider: subject.api,
      host: '127.0.0.1',
      servers: SERVERS,
      addresses: [{ address: other, server: 'web3' }, { address }],
      async move(moved, server) {
        if (server !== undefined) fixture.moves.push(`${moved} ${server}`)
        await fixture.duringMove()
      },
    })
  })
  beforeEach(async () => {
    writeFileSync(keyFile, api.keyFileText, { mode: 0o600 })
    chmodSync(keyFile, 0o600)
    fixture.duringMove = async () => undefined
    api.setFault(undefined)
    await api.reassign(address, 'web1')
    await api.reassign(other, 'web3')
    fixture.moves = []
  })
  afterAll(() => api.close())
  return fixture
}

/** Returns the error with which a call must reject. */
export async function failureOf(call: Promise<unknown>): Promise<NodeError> {
  const error = await call.then(
    () => 'no error',
    (thrown: unknown) => thrown,
  )
  expect(error).toBeInstanceOf(NodeError)
  return error as NodeError
}

export const lineOf = (error: unknown): string => errorLines(error).join('\n')

/** Serves requests on loopback until the test ends. @returns the base URL */
export async function serve(listener: RequestListener): Promise<string> {
  const server = createServer(listener)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => server.close().closeAllConnections())
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

export function floatingIpProviderSuite(subject: Subject): Fixture {
  const fixture = cloudFixture(subject)
  const [address, other, unknown] = subject.addresses
  const self = () => fixture.api.idOf(SELF.name)
  const read = async (provider: FloatingIpProvider) => (await provider.current(NEVER)).byAddress.get(address)
  const assign = async (signal = NEVER) => (await fixture.open()).assign(address, self(), signal)
  const holdMoves = () => {
    const { promise, resolve } = Promise.withResolvers<void>()
    fixture.duringMove = () => promise
    onTestFinished(() => resolve())
    return resolve
  }

  it("identifies this host's server", async () => {
    expect(await (await fixture.open()).identify(HOST, NEVER)).toBe(self())
  })

  it('prefers the configured server id', async () => {
    const server = fixture.api.idOf('web3')
    expect(await (await fixture.open({ server })).identify(HOST, NEVER)).toBe(server)
  })

  it('reads only the configured addresses, in one request', async () => {
    const provider = await fixture.open()
    const before = fixture.api.requests.length
    const byAddress = new Map([[address, { server: fixture.api.idOf('web1') }]])
    expect(await provider.current(NEVER)).toEqual({ byAddress, requests: 1 })
    expect(fixture.api.requests.length - before).toBe(1)
  })

  it("sees the operator's changes", async () => {
    const provider = await fixture.open()
    await read(provider)
    await fixture.api.reassign(address, SELF.name)
    expect(await read(provider)).toEqual({ server: self() })
    await fixture.api.reassign(address, undefined)
    expect(await read(provider)).toEqual({ server: undefined })
  })

  it.each([
    ['takes an address from another server', 'web1', true],
    ['assigns an unassigned address', undefined, true],
    ['succeeds if the server has the address already', SELF.name, false],
  ])('%s', async (_name, holder, moves) => {
    await fixture.api.reassign(address, holder)
    fixture.moves = []
    await assign()
    expect(fixture.moves).toEqual(moves ? [`${address} ${SELF.name}`] : [])
    expect(await read(await fixture.open())).toEqual({ server: self() })
    expect(fixture.api.assignmentOf(other)).toBe('web3')
  })

  it('never moves an address that is not configured', async () => {
    const error = await failureOf((await fixture.open()).assign(other, self(), NEVER))
    expect([error.message, fixture.moves]).toEqual([expect.stringContaining(other), []])
  })

  it('reports an unknown address, and still reads the others', async () => {
    const provider = await fixture.open({ addresses: [unknown, address] })
    const { byAddress } = await provider.current(NEVER)
    expect(byAddress.get(address)).toEqual({ server: fixture.api.idOf('web1') })
    expect(byAddress.get(unknown)).toBeInstanceOf(NodeError)
    expect(lineOf(byAddress.get(unknown))).toContain(unknown)
    expect((await failureOf(provider.check(self(), NEVER))).message).toContain(unknown)
  })

  it('checks the credentials without moving anything', async () => {
    expect(await (await fixture.open()).check(self(), NEVER)).toBe(subject.hasDryRun)
    expect([fixture.moves, fixture.api.assignmentOf(address)]).toEqual([[], 'web1'])
  })

  it('shows that a move did not take effect, and can repeat it', async () => {
    fixture.api.setFault('ineffective')
    await assign()
    expect(await read(await fixture.open())).not.toEqual({ server: self() })
    await assign()
    expect(fixture.moves).toEqual([`${address} ${SELF.name}`])
  })

  it('sends nothing if the signal has aborted', async () => {
    const before = fixture.api.requests.length
    await failureOf(assign(AbortSignal.abort()))
    await failureOf((await fixture.open()).current(AbortSignal.abort()))
    expect(fixture.api.requests.length).toBe(before)
  })

  const isHook = subject.settings !== undefined
  it.each<[Fault, RegExp]>([
    ['expired', /rejected the (?:API token|credentials) .*; check .*floatingIps\.keyFile/u],
    ['rate-limited', /is rate limiting requests; DPR retries/u],
    ['locked', /has locked .*; DPR keeps retrying/u],
    ['foreign', /lists no .*; correct floatingIps\.addresses/u],
    ['outage', /failed with HTTP status 503; .*status page/u],
  ])('explains the fault %s, does not retry, and recovers', async (fault, text) => {
    const provider = await fixture.open()
    await read(provider)
    fixture.api.setFault(fault)
    const before = fixture.api.requests.length
    const error = await failureOf(provider.assign(address, self(), NEVER))
    expect(error.code).toBe('E_PROVIDER_API')
    expect(lineOf(error)).toMatch(isHook ? /the hook .* failed: exit code \d+: .*; run the hook by hand/u : text)
    expect(error instanceof RateLimited && error.retryAfterMs >= 1_000 && error.retryAfterMs <= 60_000).toBe(
      !isHook && fault === 'rate-limited',
    )
    expect(error instanceof AddressLocked).toBe(!isHook && fault === 'locked')
    expect(fixture.api.requests.slice(before).filter(({ status }) => status >= 400).length).toBeLessThan(2)
    expect(fixture.moves).toEqual([])
    fixture.api.setFault(undefined)
    await provider.assign(address, self(), NEVER)
    expect(fixture.api.assignmentOf(address)).toBe(SELF.name)
  })

  it.each<Fault>(['expired', 'rate-limited', 'outage'])(
    'fails a read and a check during the fault %s',
    async (fault) => {
      const provider = await fixture.open()
      fixture.api.setFault(fault)
      await failureOf(provider.current(NEVER))
      await failureOf(provider.check(self(), NEVER))
    },
  )

  if (subject.awaitsMove) {
    const polls = () => fixture.api.requests.filter(({ path }) => /\/actions\/\d+$/u.test(path)).length

    it('resolves only after the move', async () => {
      const [finish, before] = [holdMoves(), polls()]
      const assigned = assign().then(() => fixture.api.assignmentOf(address))
      await untilPasses(() => expect(polls()).toBeGreaterThan(before))
      finish()
      expect(await assigned).toBe(SELF.name)
    })

    it('stops waiting when the signal aborts', async () => {
      const abort = new AbortController()
      holdMoves()
      const failure = failureOf(assign(abort.signal))
      await untilPasses(() => expect(fixture.moves).toHaveLength(1))
      abort.abort()
      await failure
    })

    it('stops waiting after moveTimeoutMs', async () => {
      holdMoves()
      const provider = await fixture.open({ moveTimeoutMs: 1_000 })
      expect(lineOf(await failureOf(provider.assign(address, self(), NEVER)))).toMatch(/in time|timed out/u)
    })

    it('reports a move that fails', async () => {
      fixture.duringMove = () => Promise.reject(new Error('no route'))
      expect(lineOf(await failureOf(assign()))).toMatch(/failed.* action/iu)
    })
  }

  if (!isHook) httpCases(fixture)
  return fixture
}

function httpCases(fixture: Fixture): void {
  const readFrom = async (listener: RequestListener, signal = NEVER) =>
    lineOf(await failureOf((await fixture.open({ endpoint: await serve(listener) })).current(signal)))

  it('explains that no server matches this host', async () => {
    const host = { name: 'web2', addresses: ['10.9.0.1'], macs: ['02:00:00:00:09:09'] }
    const error = await failureOf((await fixture.open()).identify(host, NEVER))
    expect(lineOf(error)).toMatch(/lists no server with this host's addresses; .*floatingIps\.server/u)
  })

  it('reads the key file for every request', async () => {
    const provider = await fixture.open()
    await provider.current(NEVER)
    writeFileSync(fixture.keyFile, fixture.api.keyFileText.replaceAll('0', '1'))
    expect(lineOf(await failureOf(provider.current(NEVER)))).toMatch(/rejected the (?:API token|credentials)/u)
  })

  it.each([
    ['an empty key file', () => writeFileSync(fixture.keyFile, '')],
    ['a key file that others can read', () => chmodSync(fixture.keyFile, 0o644)],
  ])('rejects %s', async (_name, spoil) => {
    checkCredentials(fixture.settings())
    spoil()
    expect(() => checkCredentials(fixture.settings())).toThrow(expect.objectContaining({ code: 'E_PROVIDER_KEY' }))
    expect((await failureOf((await fixture.open()).current(NEVER))).code).toBe('E_PROVIDER_KEY')
  })

  it.each<[string, RequestListener, string]>([
    ['a web page', (_, response) => response.end('<html><body>Log in</body></html>'), 'invalid response'],
    ['other JSON', (_, response) => response.end('{"ok":true}'), 'invalid response'],
    ['an empty response', (_, response) => response.end(), 'invalid response'],
    ['a huge response', (_, response) => response.end(Buffer.alloc(5_000_000, ' ')), 'more than 4194304 bytes'],
    ['a redirect', (_, response) => response.writeHead(307, { location: '/' }).end(), '(a redirect)'],
    ["a proxy's error page", (_, response) => response.writeHead(502).end('<h1>Bad<br>'), 'HTTP status 502'],
    ['a page that is not found', (_, response) => response.writeHead(404).end('Not found'), 'rejected'],
    ['a closed connection', (request) => request.socket.destroy(), 'cannot be reached'],
  ])('explains %s', async (_name, listener, text) => {
    expect(await readFrom(listener)).toContain(text)
  })

  it('stops reading a response when the signal aborts', async () => {
    const abort = new AbortController()
    const line = await readFrom((_, response) => response.write('{', () => abort.abort()), abort.signal)
    expect(line).toContain('cannot be reached')
  })

  it('removes the credentials from an error text', async () => {
    const secrets = fixture.api.keyFileText.trim().replaceAll(/^\w+=/gmu, '').split('\n')
    const message = `denied: ${secrets.join(' ')}`
    const xml = `<Response><Errors><Error><Code>AuthFailure</Code><Message>${message}</Message></Error></Errors></Response>`
    const json = JSON.stringify({ id: 'unauthorized', message, error: { code: 'unauthorized', message } })
    const line = await readFrom(({ method }, response) => response.writeHead(401).end(method === 'GET' ? json : xml))
    expect(line).toContain('denied: …')
    for (const secret of secrets) expect(line).not.toContain(secret)
  })
}
