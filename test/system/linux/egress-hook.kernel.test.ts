import { execFileSync } from 'node:child_process'
import { expect, it } from 'vitest'
import { hasEgressHook, LinkTable } from '../../../system/linux/links.ts'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'

it('finds an egress hook on every interface except one with the ingress qdisc', () => {
  enterOwnNetworkNamespace()
  execFileSync('ip', ['link', 'add', 'eth0', 'type', 'veth', 'peer', 'name', 'eth1'])
  const hooks = (): boolean[] => {
    const links = new LinkTable().read()
    return ['eth0', 'eth1'].map((wanted) => hasEgressHook(links.find(({ name }) => name === wanted)!))
  }
  expect(hooks()).toEqual([true, true])
  execFileSync('tc', ['-batch', '-'], { input: 'qdisc add dev eth0 ingress\nqdisc add dev eth1 clsact\n' })
  expect(hooks()).toEqual([false, true])
  execFileSync('tc', ['qdisc', 'del', 'dev', 'eth0', 'ingress'])
  expect(hooks()).toEqual([true, true])
})
