/** The cache of DNAT rules when listings time out, in virtual time. */
import { expect, it } from 'vitest'
import { NatRules } from '../../../../../node/features/health/checks/nat-rules.ts'
import { iptablesTables } from '../../../../../node/host/firewall/iptables-rules.ts'

const SAVED = '*nat\n:PREROUTING ACCEPT\n-A PREROUTING -i eth0 -p tcp --dport 80 -j DNAT --to-destination 10.0.0.2:8080'
const TARGET = { address: '10.0.0.2', port: 8080 }

/** @param isBusy whether a listing that starts at this time exceeds its timeout */
function hostWith(isBusy: (nowMs: number) => boolean) {
  let nowMs = 0
  const readsMs: number[] = []
  const firewall = async () => {
    readsMs.push(nowMs)
    if (!isBusy(nowMs)) return iptablesTables(SAVED, 'table ip')
    nowMs += 5_000
    throw new Error('killed')
  }
  const rules = new NatRules({ translations: async () => 'by-interface', firewall }, () => nowMs)
  const targetsAt = (atMs: number) => {
    nowMs = atMs
    return rules.missedTargets({ protocol: 'tcp', address: '192.0.2.1', port: 80 })
  }
  return { targetsAt, readsMs }
}

it('reads the rules again soon after a timeout', async () => {
  const { targetsAt } = hostWith((nowMs) => nowMs === 0)
  expect(await targetsAt(0)).toEqual(['unknown'])
  expect(await targetsAt(20_000)).toEqual([TARGET])
})

it('keeps the last known targets after a timeout', async () => {
  const { targetsAt } = hostWith((nowMs) => nowMs > 0)
  expect(await targetsAt(0)).toEqual([TARGET])
  expect(await targetsAt(10_000)).toEqual([TARGET, 'unknown'])
})

it('backs off while listings stay slow', async () => {
  const { targetsAt, readsMs } = hostWith(() => true)
  for (let atMs = 0; atMs < 3_600_000; atMs += 10_000) await targetsAt(atMs)
  expect(readsMs.map((ms) => ms / 1_000)).toEqual([0, 20, 60, 140, 300, 620, 1_260, 2_260, 3_260])
})
