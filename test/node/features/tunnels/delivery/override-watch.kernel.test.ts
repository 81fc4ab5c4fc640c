/** Overrides when listing the rules is slow or fails. Scripts replace the listing programs, and timers are virtual. */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { beforeAll, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { Delivery } from '../../../../../datapath/delivery/delivery.ts'
import { OVERRIDE_KEY } from '../../../../../datapath/delivery/layout.generated.ts'
import { writeOverrides } from '../../../../../datapath/delivery/overrides.ts'
import { Entries, HashMap } from '../../../../../datapath/kernel/loader/bpf-maps.ts'
import { enterOwnNetworkNamespace } from '../../../../../lab/harness/own-namespace.ts'
import { parseConfig } from '../../../../../node/base/config/config.ts'
import { NatRules } from '../../../../../node/features/health/checks/nat-rules.ts'
import { OverrideWatch, type OverrideSubject } from '../../../../../node/features/tunnels/delivery/override-watch.ts'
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
  writeOverrides(delivery.maps.overrides, [])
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
] as const)('%s continues with a warning after %i ms, and applies the rules later', async ([, waitMs, isContinued]) => {
  const { started, finish } = await slowStart(isContinued)
  await vi.advanceTimersByTimeAsync(waitMs)
  expect(await started).toEqual({ hasOverride: false, warnings: 1 })
  await vi.advanceTimersByTimeAsync(120_000)
  expect(await finish()).toEqual(BLOCKED)
})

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

it('a failing iptables-save keeps its blocks, with a warning, until it works again', async () => {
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
  expect(watch.conditions[0]?.remedy).toContain('blocked clients may reach the server')
})

it('port probes do not take a killed listing for one without DNAT', async () => {
  replace('iptables-nft-save', 'kill -KILL $$')
  const rules = new NatRules({ translations: async () => 'any', firewall: readFirewall }, () => 0)
  expect(await rules.missedTargets({ protocol: 'tcp', address: VIP, port: 80 })).toEqual(['unknown'])
})
