/** `dpr token`, `dpr join` and `dpr node remove` with real daemons, on hosts without systemd. */
import { once } from 'node:events'
import {
  appendFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { generateClusterKey } from '../../gossip/links/cluster-key.ts'
import type { Lab } from '../../lab/lab.ts'
import { labDown, labUp, type LabUpOptions } from '../../lab/up.ts'
import { bareLab, uniqueName } from '../lab/labs.ts'
import { eventually, untilPasses } from '../patience.ts'
import { expectBackends } from './backends.ts'
import { sh, untilSeen, untilStatus } from './hosts.ts'
import { dprCommand, dprOn, filesOf, startFirst, tokenOf } from './joining.ts'
import { countNames } from './nginx.ts'

/** A probe can time out on a busy machine. */
const H2_READY = /h2 is in the cluster with h1(?:, and serves|; it has healthy servers for) tcp\/80\n/u
const PATIENT = ['--timeout', '5min']
const HASTY = ['--timeout', '1ms']
const RING = (text: string): string => `${text}policy: { name: ring, slowStartMs: 0 }\n`

async function joined(lab: Lab, host: string, token: string, flags: readonly string[] = []): Promise<string> {
  const { code, stdout, stderr } = await dprOn(lab, host, ['join', ...PATIENT, ...flags], [`DPR_TOKEN=${token}`])
  expect(code, stdout + stderr).toBe(0)
  return stdout
}

function edit(lab: Lab, host: string, from: string | RegExp, to: string): void {
  const { config } = filesOf(lab, host)
  const text = readFileSync(config, 'utf8')
  expect(text).toMatch(from)
  writeFileSync(config, text.replace(from, to))
}

const append = (lab: Lab, host: string, lines: string): void => appendFileSync(filesOf(lab, host).config, lines)

async function reload(lab: Lab, host: string): Promise<void> {
  expect(await dprOn(lab, host, ['node', 'reload'])).toMatchObject({ code: 0 })
}

/** Stops the daemons at the end, because a lab does not clean up WireGuard devices that have their default names. */
async function providerLab(options: LabUpOptions): Promise<Lab> {
  const lab = await bareLab({ hostsPerSegment: 1, network: 'provider', ...options })
  onTestFinished(async () => {
    await Promise.all(lab.hosts.map(({ name }) => dprOn(lab, name, ['node', 'stop', '--no-drain'])))
  })
  return lab
}

describe('floating-VIP mode', () => {
  const name = uniqueName()
  let lab: Lab
  let vip: string
  let token: string
  const joinAt = (host: string, flags: readonly string[], given = token) =>
    dprOn(lab, host, ['join', ...flags], [`DPR_TOKEN=${given}`])
  const remove = async (host: string): Promise<void> => {
    expect(await dprOn(lab, host, ['node', 'remove', '--no-drain'])).toMatchObject({
      stdout: expect.stringContaining('does not rejoin'),
    })
    await untilSeen(lab, 'h1', host, 'left')
  }

  beforeAll(async () => {
    lab = await labUp({ name, segments: 1, hostsPerSegment: 3, daemons: false })
    vip = lab.host('h1').published[0]!
    await startFirst(lab, ['--published', vip, '--published-ranges', '10.1.0.96/28', '--gossip-port', '7700'], RING)
    token = await tokenOf(lab, 'h1')
  })
  afterAll(() => labDown(name))

  it('writes nothing if no seed responds', async () => {
    const { code, stderr } = await joinAt('h2', ['--seeds', lab.host('h3').address, ...HASTY])
    expect([code, stderr]).toEqual([116, expect.stringContaining('no seed responds (10.1.0.3:7700)')])
    expect(existsSync(filesOf(lab, 'h2').directory)).toBe(false)
  })

  it('writes nothing for an expired or revoked token', async () => {
    const { stdout: brief } = await dprOn(lab, 'h1', ['token', '--ttl', '1s'])
    const revoked = await tokenOf(lab, 'h1')
    expect(await dprOn(lab, 'h1', ['token', 'revoke', revoked])).toMatchObject({ code: 0 })
    await untilPasses(async () =>
      expect((await dprOn(lab, 'h1', ['token', 'list'])).stdout.match(/ h1 /gu)).toHaveLength(1),
    )
    for (const [given, why] of [
      [brief, 'the token expired at'],
      [revoked, 'the token was revoked on h1'],
    ] as const)
      expect(await joinAt('h2', PATIENT, given)).toMatchObject({ code: 56, stderr: expect.stringContaining(why) })
    expect(existsSync(filesOf(lab, 'h2').directory)).toBe(false)
  })

  it('refuses the token of a rotated key', async () => {
    const old = token
    writeFileSync(filesOf(lab, 'h1').key, generateClusterKey())
    expect(await dprOn(lab, 'h1', ['token'])).toMatchObject({ code: 2, stdout: '' })
    await reload(lab, 'h1')
    token = await tokenOf(lab, 'h1')
    const { code, stderr } = await joinAt('h2', PATIENT, old)
    expect([code, stderr]).toEqual([16, expect.stringContaining('the key was rotated')])
    expect(existsSync(filesOf(lab, 'h2').directory)).toBe(false)
  })

  it('leaves no files if the doctor finds a problem', async () => {
    const { code, stdout } = await joinAt('h2', ['--node-address', '10.1.0.77', ...PATIENT])
    expect([code, stdout]).toEqual([47, expect.stringMatching(/^problem .*10\.1\.0\.77/mu)])
    expect(readdirSync(filesOf(lab, 'h2').directory)).toEqual([])
  })

  it('two commands at once both succeed, and start one daemon that has no token', async () => {
    const outputs = await Promise.all([joined(lab, 'h2', token), joined(lab, 'h2', token)])
    expect(outputs.filter((text) => text.includes('started the daemon'))).toHaveLength(1)
    for (const text of outputs) expect(text).toMatch(H2_READY)
    await untilPasses(async () =>
      expect(await joined(lab, 'h2', token)).toContain(`and serves tcp/80\nverified: ${vip} on h1`),
    )
    await expectBackends(lab, { address: vip }, ['h1', 'h2'])
    // A node warns for a moment if its only peer stalls.
    for (const host of ['h1', 'h2'])
      await untilPasses(async () => expect((await lab.status(host)).warnings).toEqual([]))
    const { pid } = await lab.status('h2')
    const { key, config } = filesOf(lab, 'h2')
    expect(statSync(key).mode & 0o777).toBe(0o600)
    const files = [`/proc/${pid}/environ`, `/proc/${pid}/cmdline`, config, join(lab.paths('h2').state, 'daemon.log')]
    for (const text of [...outputs, ...files.map((file) => readFileSync(file, 'utf8'))])
      expect(text).not.toContain('dpr2.')
  })

  it('a second run keeps an edited configuration, and refuses other flags', async () => {
    append(lab, 'h2', 'capacity: 2\n')
    const before = readFileSync(filesOf(lab, 'h2').config, 'utf8')
    expect(await joined(lab, 'h2', token)).toContain('the daemon is already running')
    expect(await joinAt('h2', ['--name', 'other'])).toMatchObject({ code: 23 })
    expect(readFileSync(filesOf(lab, 'h2').config, 'utf8')).toBe(before)
  })

  it('writes nothing while the issuer is down, and waits for it', async () => {
    const ofH2 = await tokenOf(lab, 'h2')
    expect(await dprOn(lab, 'h2', ['node', 'stop', '--no-drain'])).toMatchObject({ code: 0 })
    const { code, stderr } = await joinAt('h3', HASTY, ofH2)
    expect([code, stderr]).toEqual([116, expect.stringContaining('h2, which issued the token, does not respond')])
    expect(existsSync(filesOf(lab, 'h3').directory)).toBe(false)
    expect(await dprOn(lab, 'h1', ['token', 'revoke', ofH2])).toMatchObject({ code: 57, stdout: '' })
    const waiting = joined(lab, 'h3', ofH2, ['--no-start'])
    // A host that has its files needs no issuer, which here is the host itself.
    await joined(lab, 'h2', ofH2)
    await waiting
    expect(await dprOn(lab, 'h1', ['token', 'revoke', ofH2])).toMatchObject({ code: 0 })
    expect(await joined(lab, 'h3', ofH2, ['--no-start'])).toContain('the token was revoked on h2')
    rmSync(filesOf(lab, 'h3').directory, { recursive: true })
  })

  it('changes nothing on a node of another cluster, until that node is removed', async () => {
    const { directory, config, key } = filesOf(lab, 'h3')
    await dprOn(lab, 'h3', ['init', '--dir', directory])
    const before = [config, key].map((file) => readFileSync(file, 'utf8'))
    const { code, stderr } = await joinAt('h3', PATIENT)
    expect([code, stderr]).toEqual([117, expect.stringContaining('belongs to another cluster')])
    expect([config, key].map((file) => readFileSync(file, 'utf8'))).toEqual(before)
    expect(await dprOn(lab, 'h3', ['node', 'remove'])).toMatchObject({ code: 0 })
    expect([config, key].map((file) => readFileSync(`${file}.removed`, 'utf8'))).toEqual(before)
  })

  it('continues after a kill between the two files, and after a kill during the start', async () => {
    const { directory, config } = filesOf(lab, 'h3')
    const staleBans = join(lab.paths('h3').state, 'bans.json')
    mkdirSync(lab.paths('h3').state, { recursive: true, mode: 0o700 })
    writeFileSync(staleBans, '{}')
    await joined(lab, 'h3', token, ['--no-start'])
    expect(existsSync(staleBans)).toBe(false)
    rmSync(config)
    writeFileSync(`${config}.0123456789ab.tmp`, 'name: ')
    await lab.killServer('h3')
    const killed = lab.spawn('h3', dprCommand(lab, 'h3', ['join', token, ...PATIENT]))
    let printed = ''
    killed.stdout!.on('data', (chunk) => (printed += String(chunk)))
    await untilPasses(() => expect(printed).toContain('started the daemon'))
    expect(readFileSync(`/proc/${killed.pid}/cmdline`, 'utf8')).not.toContain('dpr2.')
    killed.kill('SIGKILL')
    await once(killed, 'exit')
    expect(readdirSync(directory).filter((file) => file.endsWith('.tmp'))).toEqual([])
    await joinAt('h3', HASTY)
    await untilSeen(lab, 'h1', 'h3', 'alive')
  })

  it('says that the server is not running, and serves once it is', async () => {
    await untilPasses(async () => {
      const { code, stdout, stderr } = await joinAt('h3', HASTY)
      expect([code, stderr]).toEqual([119, expect.stringContaining('the server for tcp/80 is not listening')])
      expect(stdout).not.toContain('serves')
    })
    const waiting = joined(lab, 'h3', token)
    await lab.startServer('h3')
    expect(await waiting).toMatch(/(?:serves|has healthy servers for) tcp\/80/u)
    await expectBackends(lab, { address: vip }, ['h1', 'h2', 'h3'])
  })

  it('a stop says that the node returns; after a removal, no daemon starts and no cluster state remains', async () => {
    expect((await dprOn(lab, 'h3', ['node', 'stop'])).stdout).toContain(
      'rejoins the cluster when its daemon starts again',
    )
    await joined(lab, 'h3', token)
    expect(await dprOn(lab, 'h1', ['ban', '198.51.100.7'])).toMatchObject({ code: 0 })
    const { state } = lab.paths('h3')
    await untilPasses(() => expect(readdirSync(state)).toContain('bans.json'))
    await remove('h3')
    expect(await dprOn(lab, 'h3', ['node', 'start'])).toMatchObject({ code: 3 })
    expect(readdirSync(state).toSorted()).toEqual(['daemon.log', 'identity.key', 'incarnation.json'])
    expect(await dprOn(lab, 'h3', ['node', 'remove'])).toMatchObject({ code: 0 })
  })

  it('starts no daemon without the hook that moves the VIPs', async () => {
    const hooks = 'hooks: { announce: /bin/true }\n'
    append(lab, 'h1', hooks)
    await reload(lab, 'h1')
    for (const files of ['written', 'kept']) {
      const { code, stdout, stderr } = await joinAt('h3', PATIENT)
      expect([code, stdout, stderr]).toEqual([
        118,
        expect.stringContaining(files),
        expect.stringContaining('hooks.announce'),
      ])
    }
    append(lab, 'h3', hooks)
    await joined(lab, 'h3', token)
    await remove('h3')
    edit(lab, 'h1', hooks, '')
  })

  it('does not serve a service whose check program is missing, until the check is added', async () => {
    const check = 'check: { type: program, command: /bin/true, args: [password] }'
    edit(lab, 'h1', 'port: 80 }', `port: 80, ${check} }`)
    append(lab, 'h1', 'hooks: { release: /bin/true }\n')
    await reload(lab, 'h1')
    const { code, stdout, stderr } = await joinAt('h3', PATIENT)
    expect([code, stderr]).toEqual([119, expect.stringContaining('tcp/80 is not served, because its health check')])
    expect(stdout).toMatch(/- the check of tcp\/80: .*\n {2}- hooks\.release: /u)
    expect(readFileSync(filesOf(lab, 'h3').config, 'utf8')).not.toMatch(/bin\/true|password/u)
    await untilSeen(lab, 'h1', 'h3', 'alive')
    expect((await lab.peers('h1')).find((peer) => peer.name === 'h3')!.services[0]!.health).toBe('refused')
    await expectBackends(lab, { address: vip }, ['h1', 'h2'])
    edit(lab, 'h3', 'check: { type: missing }', check)
    await reload(lab, 'h3')
    await expectBackends(lab, { address: vip }, ['h1', 'h2', 'h3'])
  })

  it('with an allow list, prints the id to add, and joins once it is added', async () => {
    await remove('h3')
    rmSync(lab.paths('h3').state, { recursive: true })
    const ids = await Promise.all(['h1', 'h2'].map(async (host) => (await lab.status(host)).id))
    const allow = async (some: string[]): Promise<void> => {
      for (const host of ['h1', 'h2']) {
        edit(lab, host, /^gossip:\n(?: {2}allow: .*\n)?/mu, `gossip:\n  allow: ${JSON.stringify(some)}\n`)
        await reload(lab, host)
      }
    }
    await allow(ids)
    token = await tokenOf(lab, 'h2')
    const [id] = /12D3KooW\w+/u.exec(await joined(lab, 'h3', token, ['--no-start']))!
    await untilPasses(async () => {
      const { code, stderr } = await joinAt('h3', HASTY)
      expect([code, stderr]).toEqual([119, expect.stringContaining(`no peer has accepted this node; add ${id} to`)])
    })
    await allow([...ids, id])
    await joined(lab, 'h3', token)
    expect(await lab.status('h3')).toMatchObject({ id, allowed: 3 })
  })
})

it('checks the host against the current services, although the token is older', { tags: 'long' }, async () => {
  const lab = await providerLab({ segments: 2 })
  await startFirst(lab, ['--services', 'tcp/80,tcp/81'])
  const token = await tokenOf(lab, 'h1')
  const apply = async (...ports: number[]): Promise<void> => {
    const file = join(filesOf(lab, 'h1').directory, 'services.yaml')
    writeFileSync(file, JSON.stringify(ports.map((port) => ({ protocol: 'tcp', port }))))
    expect(await dprOn(lab, 'h1', ['config', 'apply', file, ...PATIENT])).toMatchObject({ code: 0 })
  }
  const blocked = async (): Promise<unknown> => {
    const { code, stdout } = await dprOn(lab, 'h2', ['join', ...PATIENT], [`DPR_TOKEN=${token}`])
    expect([code, readdirSync(filesOf(lab, 'h2').directory)], stdout).toEqual([47, []])
    expect(existsSync(join(lab.paths('h2').state, 'document.json'))).toBe(false)
    return stdout.match(/(?<=drops all new connections to )tcp\/\d+/gu)
  }
  await sh(lab, 'h2', `nft 'table inet own { chain in { type filter hook input priority 0; tcp dport 81-82 drop; }; }'`)
  expect(await blocked()).toEqual(['tcp/81'])
  await apply(80, 82)
  expect(await blocked()).toEqual(['tcp/82'])
  await apply(80)
  const output = await joined(lab, 'h2', token)
  expect(output).toContain('version 2 of the shared document')
  expect(output).toMatch(H2_READY)
  expect(output).not.toMatch(/tcp\/8[12]/u)
})

it('node-IP mode behind 1:1 NAT, with a token of the first node and then of the second', async () => {
  const lab = await providerLab({ segments: 3 })
  const publicOf = (index: number): string => `198.51.100.${index + 1}`
  const rules = (rule: (own: string, outside: string) => string): string =>
    lab.hosts.map(({ address }, index) => rule(address, publicOf(index))).join('\n')
  const nat = `table ip nat {
    chain in { type nat hook prerouting priority dstnat
      ${rules((own) => `ip daddr ${own} drop`)}
      ${rules((own, outside) => `ip daddr ${outside} dnat to ${own}`)}
    }
    chain out { type nat hook postrouting priority srcnat
      ${rules((own, outside) => `ip saddr ${own} snat to ${outside}`)}
    }
  }`
  await sh(lab, 'router', `nft '${nat}'`)
  await startFirst(lab, [], RING)
  const { stdout: token, stderr } = await dprOn(lab, 'h1', ['token'])
  expect(stderr).toContain('run dpr join --seeds PUBLIC-ADDRESS')
  await joined(lab, 'h2', token, ['--seeds', publicOf(0)])
  await untilStatus(lab, 'h1', ({ reachedAt }) => reachedAt?.address === publicOf(0))
  await joined(lab, 'h3', await tokenOf(lab, 'h2'))
  expect(await lab.status('h3')).toMatchObject({ reachedAt: { address: publicOf(2) }, encryption: { scope: 'all' } })
  await eventually(
    'all nodes serve the public IP of h3',
    async () => Object.keys(await countNames(lab, publicOf(2), 12)).toSorted(),
    (names) => names.join() === 'h1,h2,h3',
  )
})

it('anycast mode: the new node announces the VIP', async () => {
  const lab = await bareLab({ segments: 1, hostsPerSegment: 2, arrivals: 'anycast' })
  const vip = '10.99.0.1'
  await startFirst(lab, ['--published-ranges', `${vip}/32`], (text) => `${RING(text)}anycast: [${vip}]\n`)
  await joined(lab, 'h2', await tokenOf(lab, 'h1'))
  await eventually(
    'the route of h2',
    () => sh(lab, 'router', `ip route show ${vip}`),
    (route) => lab.hosts.every(({ address }) => route.includes(`via ${address} `)),
  )
  expect(Object.keys(await countNames(lab, vip, 40)).toSorted()).toEqual(['h1', 'h2'])
})

it('node-IP mode on IPv6-only hosts', async () => {
  const lab = await providerLab({ segments: 2, family: '6' })
  await startFirst(lab, [])
  expect(await joined(lab, 'h2', await tokenOf(lab, 'h1'))).toMatch(H2_READY)
})
