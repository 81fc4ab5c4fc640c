import { execFileSync } from 'node:child_process'
import { closeSync, openSync } from 'node:fs'
import { expect, onTestFinished, test } from 'vitest'
import { enterOwnNetworkNamespace } from '../../../lab/harness/own-namespace.ts'
import { addressesIn, hasPeerNamespace, peerNamespaces } from '../../../system/linux/peer-namespaces.ts'

test('lists more namespaces than fit in one netlink datagram', { tags: 'long' }, () => {
  const links = Array.from({ length: 150 }, (_, i) => {
    enterOwnNetworkNamespace()
    if (i === 0) execFileSync('ip', ['address', 'add', '192.0.2.1', 'dev', 'lo'])
    const fd = openSync('/proc/thread-self/ns/net', 'r')
    onTestFinished(() => closeSync(fd))
    return `link add veth${i} type veth peer name eth0 netns /proc/${process.pid}/fd/${fd}\n`
  })
  enterOwnNetworkNamespace()
  expect(hasPeerNamespace()).toBe(false)
  execFileSync('ip', ['-batch', '-'], { input: links.join('') })
  expect(hasPeerNamespace()).toBe(true)
  expect(peerNamespaces()).toHaveLength(150)
  expect(peerNamespaces().flatMap(addressesIn)).toEqual(['192.0.2.1'])
})
