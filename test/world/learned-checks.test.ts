/** Web checks that learn the normal response, with whole daemons: verdicts, restarts, deploys and acceptances. */
import { describe, expect, it } from 'vitest'
import type { AcceptJson } from '../../node/base/schema/deploy-api.ts'
import type { ClusterJson } from '../../node/base/schema/cluster-api.ts'
import { renderServices } from '../../cli/commands/services.ts'
import { renderStatus } from '../../cli/commands/status.ts'
import { headline } from '../../node/interfaces/display/headline.ts'
import { serviceStatuses } from '../../node/interfaces/display/services.ts'
import { type Cluster, inCluster, type Setup } from './cluster.ts'
import { withScriptedPeer } from './scripted-peer.ts'
import { after, deploy, DONE, failing, respond, type Status } from './web-responses.ts'

const LONG = { tags: 'long' }
const FILE = '/var/lib/dpr/responses.json'

function configOf(check: object = {}, keys: object = {}) {
  const web = { type: 'web', host: 'www.example.org', ...check }
  return { services: [{ name: 'web', protocol: 'tcp', port: 80, check: web, ...keys }] }
}

/** A site with one node for each initial status. */
function site(statuses: Status[], check?: object, keys?: object): Setup {
  const prepare = (c: Cluster) => statuses.forEach((status, i) => respond(c, status, c.names[i]!))
  return { nodes: statuses.length, config: configOf(check, keys), prepare }
}

/** Runs a script on a site whose nodes have joined one after the other. */
function growing(statuses: Status[], script: (c: Cluster) => Promise<void>): Promise<void> {
  const setup = site(statuses)
  let starts: (() => void)[] = []
  const prepare = (c: Cluster) => {
    setup.prepare!(c)
    starts = c.names.slice(1).map((name) => c.node(name).hold('daemon'))
  }
  return inCluster({ ...setup, prepare }, async (c) => {
    for (const start of starts) {
      start()
      await c.pass(10_000)
    }
    await script(c)
  })
}

const accept = (c: Cluster, name: string, body = {}) => c.post<AcceptJson>(name, 'health/accept', body)
const STOPPED = /^E_DEPLOY_UNHEALTHY .* instead of status \d+\); .* dpr health accept web/u

it('a changed node fails only while a peer responds as before', () =>
  inCluster(site([200, 200]), async (c) => {
    respond(c, 404, 'h1')
    await c.within(2_600, async () => (await failing(c)) === 'h1')
    expect((await c.status('h1')).checks).toMatchObject([{ health: 'failing', normal: 'status 200' }])
    expect(await after(c, 404, 'h2')).toBe('')
    expect(await c.warnings(['h2'])).toContain('web gets status 404 instead of status 200')
    expect(await after(c, 200, 'h1')).toBe('h2')
  }))

describe('a check that has only seen a proxy without a route', () => {
  const plain = (_: unknown, text: string) => text
  async function shown(c: Cluster): Promise<string> {
    const cluster = await c.get<ClusterJson>('h1', 'cluster/status')
    const summary = headline(cluster).map(({ text }) => text)
    return [
      renderServices(serviceStatuses(cluster), 'ring', plain),
      renderStatus(await c.status('h1'), plain),
      ...summary,
    ].join('\n')
  }

  it('serves, but is unverified and refuses a deploy, also with a stored baseline', () =>
    inCluster(site([404, 404], { host: undefined }), async (c) => {
      await c.pass(3_000)
      expect(String(c.node('h2').disk.get(FILE))).toContain('"status":404')
      c.powerOff('h2')()
      await c.pass(10_000)
      const text = await shown(c)
      expect(text).toMatch(/web +unverified +\? of 2 .*h1, h2 unverified \(status 404\)/u)
      expect(text).toMatch(/web unverified\n[^]*set the check's host[^]*unverified: web/u)
      expect(await deploy(c, 'h2', 200, undefined, false)).toMatch(/^E_CHECK_UNVERIFIED /u)
      expect([c.node('h2').response?.status, await failing(c)]).toEqual([404, ''])
      await after(c, 200, 'h1', 'h2')
      expect(await shown(c)).not.toContain('unverified (')
      expect([await c.warnings(), await deploy(c, 'h2', 200, undefined, false)]).toEqual(['', DONE])
    }))

  it.each<Status>([404, 421, 'closed', 'tls-failed'])('passes only a release that replaces %s', LONG, (status) =>
    inCluster(site([status, status]), async (c) => {
      expect(await deploy(c, 'h1', status, undefined, false)).toMatch(
        /^E_DEPLOY_UNHEALTHY .*without a route.*host and path/u,
      )
      expect([await deploy(c, 'h1', 200), await deploy(c, 'h2', 200, undefined, false)]).toEqual([DONE, DONE])
    }),
  )

  it.each<Status>([401, 403, 'not-http'])('is not one that gets %s', LONG, (status) =>
    inCluster(site([status, status], { host: undefined }), async (c) => {
      expect([await c.warnings(), await deploy(c, 'h1', status, undefined, false)]).toEqual(['', DONE])
    }),
  )
})

describe('the verdict', LONG, () => {
  it.each<[string, Setup, Status, string]>([
    ['401 becomes 404', site([401, 401]), 404, 'h2'],
    ['node-IP mode', { ...site([200, 200]), mode: 'node-ip' }, 'closed', 'h2'],
    ['a target port', site([200, 200], {}, { port: 81, targetPort: 80 }), 404, 'h2'],
    ['a rate limit', site([200, 200]), 429, ''],
    ['an improvement', site([404, 404]), 200, ''],
  ])('%s', (_, setup, status, nodes) => inCluster(setup, async (c) => expect(await after(c, status, 'h2')).toBe(nodes)))

  it.each([
    ['with a gate', {}, { failClosed: true }, 'instead of'],
    ['with roles', {}, { mode: 'active-passive', nodes: ['h1', 'h2'] }, 'instead of'],
  ])('is only a warning %s', (_, check, keys, text) =>
    inCluster(site([200, 200], check, keys), async (c) => {
      expect(await after(c, 404, 'h1')).toBe('')
      expect(await c.warnings()).toContain(text)
    }),
  )

  it('survives a reboot, a restart of the only witness and new timings, but not a new path', () =>
    inCluster(site([200, 200]), async (c) => {
      respond(c, 404, 'h2')
      c.powerOff('h2')()
      await c.pass(1_500)
      expect(await c.watch(8_000, () => failing(c))).toEqual(['h2'])
      c.terminate('h1')()
      expect(await c.watch(12_000, () => failing(c, ['h2']))).toEqual(['h2'])
      await c.reload('h2', configOf({ intervalMs: 500 }))
      expect(await after(c, 429, 'h2')).toBe('h2')
      await c.reload('h2', configOf({ path: '/other' }))
      expect(await after(c, 404, 'h2')).toBe('')
    }))

  it('ends when the last witness dies, and the VIP that arrives learns no error', () =>
    inCluster({ ...site([200, 200, 200], { host: undefined }), vips: 3 }, async (c) => {
      expect(await after(c, 404, 'h1', 'h2')).toBe('h1,h2')
      c.powerOff('h3')
      await c.pass(15_000)
      expect(await failing(c)).toBe('')
      for (const name of c.running) expect(String(c.node(name).disk.get(FILE))).not.toContain('"status":404')
    }))

  it('finds the only witness of a larger cluster, and keeps it', () =>
    inCluster(site(Array.from({ length: 8 }, () => 200)), async (c) => {
      respond(c, 404, ...c.names.slice(1))
      await c.pass(15_000)
      expect(await c.watch(6_000, () => failing(c))).toEqual([c.names.slice(1).join()])
    }))

  it('follows a site that starts after DPR', () =>
    inCluster(site([404, 404]), async (c) => {
      expect([await after(c, 200, 'h1', 'h2'), await after(c, 404, 'h1')]).toEqual(['', 'h1'])
    }))

  it('spares a 404 site that a node with a default page joins', () =>
    growing([404, 200], async (c) => {
      expect([await failing(c), await after(c, 404, 'h2')]).toEqual(['', ''])
      expect(await c.warnings()).not.toContain('instead of')
    }))

  it('fails the nodes that join one working node without their application, also after its outage', () =>
    growing([200, 404, 404], async (c) => {
      expect([await failing(c), await after(c, 404, 'h1'), await after(c, 200, 'h1')]).toEqual(['h2,h3', '', 'h2,h3'])
      expect([await after(c, 200, 'h2', 'h3'), await c.warnings()]).toEqual(['', ''])
    }))

  it('has no witness in a peer that does not respond, which an acceptance does not reach', () =>
    withScriptedPeer(site([200, 200, 200]), async (c) => {
      expect([await after(c, 401, 'h1'), await after(c, 401, 'h2')]).toEqual(['h1', ''])
      expect(await accept(c, 'h1')).toMatchObject({ accepted: [{ nodes: ['h1', 'h2'] }], unreached: ['h3'] })
    }))

  it('comes from the peers if a node has no usable history', () =>
    inCluster(site([200, 200, 200]), async (c) => {
      c.node('h3').disk.set(FILE, Buffer.from('{"version'))
      c.powerOff('h3')()
      await after(c, 404, 'h3')
      expect([await after(c, 404, 'h3'), await after(c, 200, 'h3')]).toEqual(['h3', ''])
    }))
})

describe('a deploy', LONG, () => {
  it.each([
    ['a single node', site([200])],
    ['a gate', site([200, 200], {}, { failClosed: true })],
  ])('stops at a changed response, also after a reboot, with %s', (_, setup) =>
    inCluster(setup, async (c) => {
      expect(await deploy(c, 'h1', 404)).toMatch(STOPPED)
      c.powerOff('h1')()
      await c.pass(10_000)
      expect(await deploy(c, 'h1', 404)).toMatch(STOPPED)
      expect(await deploy(c, 'h1', 200)).toBe(DONE)
    }),
  )

  it('must repair a node that had changed before', () =>
    inCluster(site([200, 200]), async (c) => {
      await after(c, 404, 'h1')
      expect(await deploy(c, 'h1', 404)).toMatch(STOPPED)
      expect(await deploy(c, 'h1', 200, () => c.node('h1').kill('server'))).toContain('connection refused')
      expect(await deploy(c, 'h2', 404)).toContain('E_DEPLOY_BLOCKED')
    }))

  it('notices a crash three seconds after the start, between two checks', () =>
    inCluster(site([200], { intervalMs: 20_000 }), async (c) => {
      await c.pass(20_000)
      expect(await deploy(c, 'h1', 200, () => c.pass(3_000).then(() => respond(c, 404, 'h1')))).toMatch(STOPPED)
    }))

  it('gives no advice and raises no warning while a good release starts', () =>
    inCluster(site([200]), async (c) => {
      let warnings = 'unread'
      const start = async () => {
        await c.pass(1_500)
        warnings = await c.warnings()
        respond(c, 200, 'h1')
      }
      expect(await deploy(c, 'h1', 404, start)).toBe(DONE)
      expect(warnings).not.toMatch(/unread|404/u)
    }))

  it('stops a crash of a site that has just come up', () =>
    inCluster(site([404, 404]), async (c) => {
      // The 404 is old, so its replacement has the longest probation.
      for (const { name, disk } of c.site.nodes) {
        disk.set(FILE, Buffer.from(String(disk.get(FILE)).replaceAll(/"sinceMs":[\d.]+/gu, '"sinceMs":0')))
        c.powerOff(name)()
      }
      await c.pass(8_000)
      await after(c, 200, 'h1', 'h2')
      expect(await deploy(c, 'h1', 404)).toMatch(STOPPED)
      expect(await c.warnings()).toContain('instead of status 200)), which blocks')
      expect([await deploy(c, 'h1', 200), await after(c, 404, 'h1')]).toEqual([DONE, 'h1'])
    }))

  it('may remove a maintenance page that hides a password prompt', () =>
    inCluster(site([401]), async (c) => {
      await after(c, 200, 'h1')
      expect(await deploy(c, 'h1', 401)).toBe(DONE)
    }))

  it.each(['', '{"version":1,"services":[["web"]]}'])('is protected again after the corrupt file %j', (content) =>
    inCluster(site([200]), async (c) => {
      c.node('h1').disk.set(FILE, Buffer.from(content))
      c.powerOff('h1')()
      await c.pass(10_000)
      expect(String(c.node('h1').disk.get(FILE))).toContain('"status":200')
      expect(await deploy(c, 'h1', 404)).toMatch(STOPPED)
    }),
  )
})

describe('an acceptance', LONG, () => {
  it('lets the rollout continue, also on a node that has missed it', () =>
    inCluster(site([401, 401, 401]), async (c) => {
      expect(await deploy(c, 'h1', 403)).toMatch(STOPPED)
      const powerOn = c.powerOff('h3')
      const accepted = [{ service: 'web', response: 'status 403', nodes: ['h1'] }]
      expect(await accept(c, 'h2')).toMatchObject({ accepted, unreached: ['h3'] })
      powerOn()
      await c.pass(10_000)
      expect(await accept(c, 'h2')).toMatchObject({ accepted: [], unreached: [] })
      for (const name of c.names) expect([await deploy(c, name, 403), await failing(c)]).toEqual([DONE, ''])
      expect([await c.warnings(), await after(c, 404, 'h3')]).toEqual(['', 'h3'])
    }))

  it('can precede the change, and ends on all nodes with a rollback', () =>
    inCluster(site([200, 200, 200]), async (c) => {
      await accept(c, 'h2', { service: 'web', status: 404 })
      expect([await deploy(c, 'h1', 404), await deploy(c, 'h1', 200)]).toEqual([DONE, DONE])
      expect(await after(c, 404, 'h1', 'h2')).toBe('h1,h2')
    }))

  it('is refused while nodes have different changes, unless it names the status', () =>
    inCluster(site([200, 200, 200]), async (c) => {
      respond(c, 'closed', 'h3')
      await after(c, 401, 'h1')
      await expect(accept(c, 'h2')).rejects.toThrow('h1 (web: status 401), h3 (web: a closed connection)')
      await accept(c, 'h2', { status: 401 })
      expect(await after(c, 401, 'h1')).toBe('h3')
    }))

  it('can run on several nodes at once', () =>
    inCluster(site([200, 200, 200]), async (c) => {
      await after(c, 401, 'h1')
      const all = await Promise.all([accept(c, 'h1'), accept(c, 'h2'), accept(c, 'h3', { status: 403 })])
      expect(all.flatMap(({ unreached }) => unreached)).toEqual([])
      expect([await after(c, 403, 'h2'), await after(c, 401, 'h3'), await c.warnings()]).toEqual(['', '', ''])
    }))

  it('applies with a full disk, and is stored later', () =>
    inCluster(site([200, 200]), async (c) => {
      const { disk } = c.node('h1')
      disk.set = () => {
        throw Object.assign(new Error('no space left on device'), { code: 'ENOSPC' })
      }
      expect(await after(c, 401, 'h1')).toBe('h1')
      await accept(c, 'h2')
      expect(await after(c, 401, 'h1')).toBe('')
      expect(await c.warnings()).toContain('no space left')
      Reflect.deleteProperty(disk, 'set')
      await c.pass(6_000)
      expect(await c.warnings()).toBe('')
      expect(String(disk.get(FILE))).toContain('"normal":{"status":401')
    }))

  it('is refused for an unknown service or a server error', () =>
    inCluster(site([200]), async (c) => {
      await expect(accept(c, 'h1', { service: 'mail' })).rejects.toThrow('no service named "mail"')
      await expect(accept(c, 'h1', { status: 502 })).rejects.toThrow('status 502 cannot be accepted')
    }))
})
