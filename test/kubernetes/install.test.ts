/** A short end-to-end test from `helm install` to `helm uninstall`. CI runs it in floating-VIP mode. */
import { describe, test } from 'vitest'
import { describeSite, expectCleanHosts, type Site } from './harness/site.ts'
import { restartTests } from './suites/disruptions.ts'

describeSite({ mode: 'floating-vip', podNetwork: 'bridge', proxy: 'nftables' }, installTests)
describe('in node-IP mode', { tags: 'long' }, () => {
  describeSite({ mode: 'node-ip', podNetwork: 'bridge', proxy: 'iptables' }, installTests)
})

function installTests(site: Site): void {
  restartTests(site)

  test('helm uninstall leaves the nodes as they were', async () => {
    await site.services.serve()
    await site.installation.uninstall()
    await expectCleanHosts(site)
  })
}
