/** Overrides when listing the rules is slow or fails. Scripts replace the listing programs, and timers are virtual. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:net'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { Delivery } from '../../../../../datapath/delivery/delivery.ts'
import { OVERRIDE_KEY } from '../../../../../datapath/delivery/layout.generated.ts'
import { OverrideMap } from '../../../../../datapath/delivery/overrides.ts'
import { Entries, HashMap } from '../../../../../datapath/kernel/loader/bpf-maps.ts'
import { enterOwnNetworkNamespace } from '../../../../../lab/harness/own-namespace.ts'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import { NatRules } from '../../../../../node/features/health/checks/nat-rules.ts'
import type { OverrideSubject } from '../../../../../node/features/tunnels/delivery/translations.ts'
import { OverrideWatch } from '../../../../../node/features/tunnels/delivery/override-watch.ts'
import { readFirewall } from '../../../../../node/host/firewall/read-firewall.ts'
import { serviceTableOf } from '../../../../../node/state/services/table.ts'
import { temporaryDirectory } from '../../../../temporary.ts'

const NFT = execFileSync('sh', ['-c', 'command -v nft'], { encoding: 'utf8' }).trim()
const [VIP, NODE_IPS] = ['10.1.0.101', ['10.1.0.1']]
const config = parseConfig(
  `{ name: h1, nodeAddress: 10.1.0.1, publishedRanges: [10.1.0.96/28],
     services: [{ protocol: tcp, port: 80, targetPort: 8080 }] }`,
  'c.yaml',
)
const SUBJECT: OverrideSubject = { config, services: serviceTableOf(config), accepted: [VIP], interfaces: [] }
const UNCHANGED = { ...SUBJECT, services: serviceTableOf({ services: [] }) }
const BLOCKED = { hasOverride: true, warnings: 0 }
const OPEN = { hasOverride: false, warnings: 0 }
const RULE = '-A INPUT -s 10.9.0.9/32 -p tcp -m tcp --dport 80 -j DROP'
const root = temporaryDirectory('override-watch')

let delivery: Delivery
let directory: string

const nft = (script: string) => execFileSync(NFT, [script])
const saving = (rule: string) => `echo '*filter\n:INPUT ACCEPT [0:0]\n${rule}\nCOMMIT'`
const replace = (program: string, script: string) =>
  writeFileSync(join(directory, program), `#!/bin/sh\n${script}`, { mode: 0o755 })

function stateOf({ conditions }: OverrideWatch) {
  const entry = new Entries(1, OVERRIDE_KEY.bytes, OVERRIDE_KEY.bytes)
  return { hasOverride: new HashMap(delivery.maps.overrides).findNextKey(entry), warnings: conditions.length }
}

/** Starts a watch, and returns once nft is running. nft continues at `finish`. */
async function slowStart(isContinued: boolean) {
  const fifo = join(directory, 'fifo')
  execFileSync('mkfifo', [fifo])
  replace('nft', `cat ${fifo}; exec ${NFT} "$@"`)
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  const watch = new OverrideWatch(Object.assign(delivery, { isContinued }))
  const stop = new AbortController()
  const started = watch.start(SUBJECT, NODE_IPS, stop.signal).then(() => stateOf(watch))
  const refreshed = watch.update(SUBJECT, NODE_IPS).then(() => stateOf(watch))
  const writer = await open(fifo, 'w')
  const finish = () => writer.close().then(() => refreshed)
  onTestFinished(async () => void (await finish()))
  return { started, stop, finish }
}

async function stateAfterUpdate() {
  const watch = new OverrideWatch(delivery)
  await watch.update(SUBJECT, NODE_IPS)
  return stateOf(watch)
}

/** Returns a function that replaces iptables-save, lets 5 s pass, and updates the same watch. */
function follower() {
  let nowMs = 0
  const watch = new OverrideWatch(delivery, () => nowMs)
  return async (script: string) => {
    replace('iptables-nft-save', script)
    nowMs += 5_000
    await watch.update(SUBJECT, NODE_IPS)
    return stateOf(watch)
  }
}

beforeAll(() => {
  enterOwnNetworkNamespace()
  delivery = new Delivery([], 0)
  delivery.slots.assign([{ protocol: 'tcp', port: 80 }])
  return () => delivery.close()
})

beforeEach(() => {
  directory = mkdtempSync(join(root, 'path-'))
  vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`)
  new OverrideMap(delivery.maps.overrides, delivery.overridesMax).keepOnly([])
  nft('flush ruleset')
  nft('table inet host { chain c { type filter hook input priority 0; ip saddr 10.9.0.9 tcp dport 80 drop; }; }')
  return () => {
    vi.useRealTimers()
    vi.unstubAllEnvs()
  }
})

it('a first start waits for a listing that exceeds the usual command timeout', async () => {
  const { started, finish } = await slowStart(false)
  await vi.advanceTimersByTimeAsync(29_000)
  await finish()
  expect(await started).toEqual(BLOCKED)
})

it.for([
  ['a first start', 30_000, false],
  ['a restart', 5_000, true],
] as const)(
  '%s continues with a condition after %i ms, and applies the rules later',
  async ([, waitMs, isContinued]) => {
    const { started, finish } = await slowStart(isContinued)
    await vi.advanceTimersByTimeAsync(waitMs)
    expect(await started).toEqual({ hasOverride: false, warnings: 1 })
    await vi.advanceTimersByTimeAsync(120_000)
    expect(await finish()).toEqual(BLOCKED)
  },
)

it('a stop ends the wait', async () => {
  const { started, stop } = await slowStart(false)
  stop.abort()
  expect(await started).toEqual(OPEN)
})

it('a killed iptables-save leaves the overrides in effect', async () => {
  nft('flush ruleset')
  replace('iptables-nft-save', saving(RULE))
  expect(await stateAfterUpdate()).toEqual(BLOCKED)
  replace('iptables-nft-save', 'kill -KILL $$')
  expect(await stateAfterUpdate()).toEqual({ hasOverride: true, warnings: 1 })
})

it('an iptables-save that rejects the ruleset does not hide the nftables rules', async () => {
  replace('iptables-nft-save', 'exit 1')
  expect(await stateAfterUpdate()).toEqual(BLOCKED)
})

it('a failing iptables-save keeps its blocks, with a condition, until it works again', async () => {
  const after = follower()
  await after(saving(RULE))
  nft('flush ruleset')
  for (let i = 0; i < 4; i++) expect(await after('exit 4')).toEqual({ hasOverride: true, warnings: 1 })
  expect(await after(saving(''))).toEqual(OPEN)
})

it('nftables rules are followed while iptables-save fails', async () => {
  const after = follower()
  expect(await after(saving(''))).toEqual(BLOCKED)
  nft('flush ruleset')
  expect(await after('exit 1')).toEqual({ hasOverride: false, warnings: 1 })
})

it.for([
  [2, 'is retried', BLOCKED],
  [3, 'is no longer polled', OPEN],
] as const)('an iptables-save whose first %i runs fail %s', async ([failures, , state]) => {
  nft('flush ruleset')
  const after = follower()
  for (let i = 0; i < failures; i++) expect(await after('exit 1')).toEqual(OPEN)
  expect(await after(saving(RULE))).toEqual(state)
})

it('a failed first listing warns that blocks are missing', async () => {
  replace('nft', 'exit 1')
  const watch = new OverrideWatch(delivery)
  await watch.start(SUBJECT, NODE_IPS, new AbortController().signal)
  expect(watch.conditions[0]?.text).toContain('blocked clients may reach')
})

it('port probes do not take a killed listing for one without DNAT', async () => {
  replace('iptables-nft-save', 'kill -KILL $$')
  const rules = new NatRules({ translations: async () => 'any', firewall: readFirewall }, () => 0)
  expect(await rules.missedTargets({ protocol: 'tcp', address: VIP, port: 80 })).toEqual(['unknown'])
})

const LIST = Array.from({ length: 5_000 }, (_, i) => `10.20.${i >> 7}.${2 * (i & 127)}`).join()
const KEPT = [true, []]
const lostAt = (handle: number) => [false, [expect.stringMatching(`table inet host, chain c, handle ${handle}$`)]]

it.for<[string, string, string, unknown[]]>([
  ['a range', '', 'ip saddr 10.9.0.5-10.9.0.9 tcp dport 80 drop', KEPT],
  ['a large set', `set s { type ipv4_addr; elements = { ${LIST} }; };`, 'ip saddr @s tcp dport 80 drop', KEPT],
  [
    'a set with timeouts',
    'set s { type ipv4_addr; flags timeout; elements = { 10.9.0.9 timeout 1h }; };',
    'ip saddr @s tcp dport < 81 drop',
    KEPT,
  ],
  ['an empty set', 'set s { type ipv4_addr; };', 'ip saddr @s tcp dport 80 drop', [false, []]],
  ['pairs', '', 'ip saddr . tcp dport { 10.9.0.0/24 . 70-80 } tcp flags syn drop', KEPT],
  [
    'a verdict map',
    'chain web { ip saddr != 10.9.0.0/24 reject; };',
    `ip daddr . tcp dport vmap { ${VIP} . 80 : jump web }`,
    KEPT,
  ],
  ["kube-proxy's maps", '', 'ip daddr . meta l4proto . th dport vmap { 10.96.0.1 . tcp . 80 : drop }', [false, []]],
  ['a rate limit', '', 'tcp dport 80 limit rate over 5/second drop', lostAt(2)],
  ['a rate limit for both ports', '', 'tcp dport { 80, 8080 } limit rate over 5/second drop', [false, []]],
  [
    'a limit per client',
    'set s { type ipv4_addr; flags dynamic; };',
    'tcp dport 80 add @s { ip saddr ct count over 3 } drop',
    lostAt(3),
  ],
  ['a raw match', '', '@nh,128,8 10 drop', lostAt(2)],
  ['a masked address', '', 'ip daddr & 0.0.0.255 == 0.0.0.101 drop', lostAt(2)],
])('%s in nftables keeps its effect, or is named', async ([, declarations, rule, expected]) => {
  nft('flush ruleset')
  const file = join(directory, 'rules.nft')
  writeFileSync(file, `table inet host { ${declarations} chain c { type filter hook input priority 0; ${rule}; }; }\n`)
  execFileSync(NFT, ['-f', file])
  const watch = new OverrideWatch(delivery)
  const problems = (await watch.check(UNCHANGED, SUBJECT, NODE_IPS))!.map(({ message }) => message)
  expect(stateOf(watch), 'a check changes nothing').toEqual(OPEN)
  await watch.update(SUBJECT, NODE_IPS)
  expect([stateOf(watch).hasOverride, problems]).toEqual(expected)
  expect(watch.conditions.map(({ text }) => text)).toEqual(problems)
  expect(watch.check(SUBJECT, SUBJECT, NODE_IPS), 'an existing translation is never refused').toBeUndefined()
})

it('unreadable rules are a problem for a new translation', async () => {
  replace('nft', 'exit 1')
  expect(await new OverrideWatch(delivery).check(UNCHANGED, SUBJECT, NODE_IPS)).toMatchObject([
    { message: expect.stringContaining("cannot read the firewall's rules") },
  ])
})

it.for([true, false])(
  'a new target port takes effect only after its overrides (validated: %s)',
  async (isValidated) => {
    const { slots } = delivery
    const watch = new OverrideWatch(delivery, () => 0)
    onTestFinished(() => {
      slots.prepare = () => true
      slots.assign([{ protocol: 'tcp', port: 80 }])
    })
    if (isValidated) await watch.check(UNCHANGED, SUBJECT, NODE_IPS)
    slots.prepare = () => watch.prepare(SUBJECT, NODE_IPS)
    const [slot] = slots.assign([{ protocol: 'tcp', port: 80, gate: { failsClosed: false, targetPort: 8_080 } }])
    const state = () => [stateOf(watch).hasOverride, slots.gateOf(slot!).targetPort]
    expect(state()).toEqual(isValidated ? [true, 8_080] : [false, undefined])
    await watch.update(SUBJECT, NODE_IPS)
    expect(state()).toEqual([true, 8_080])
  },
)

it('a rate limit at a floating IP is named only while the server is bound to the anchor', async () => {
  nft(
    `flush ruleset; table inet host { chain c { type filter hook input priority 0; ip daddr ${VIP} limit rate over 5/second drop; }; }`,
  )
  execFileSync('ip', ['link', 'set', 'lo', 'up'])
  const services = serviceTableOf({ services: [{ ...config.services[0]!, targetPort: undefined }] })
  const floatingIps = { ...config.floatingIps!, anchors: { [VIP]: '127.0.0.2' } }
  const subject = { ...SUBJECT, config: { ...config, floatingIps }, services }
  const problemsWith = async (address: string) => {
    await using server = createServer().listen(80, address)
    await once(server, 'listening')
    return await new OverrideWatch(delivery).check(UNCHANGED, subject, NODE_IPS)
  }
  expect(await problemsWith('0.0.0.0')).toEqual([])
  expect(await problemsWith('127.0.0.2')).toMatchObject([{ message: expect.stringContaining('chain c, handle 2') }])
})
