/** A real docker-proxy in front of a server that closes its ports. */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { untilStatus } from '../integration/hosts.ts'
import { composeUp, DockerSite, server } from './harness/site.ts'

const SERVICES = [
  { protocol: 'tcp', port: 80, check: { type: 'tcp' } },
  { protocol: 'udp', port: 5000 },
]
const WEB = { web: server({ ports: ['80:80', '5000:9000/udp'] }) }
const WITH_IPV6 = { networks: { default: { enable_ipv6: true, ipam: { config: [{ subnet: 'fd00:18::/64' }] } } } }
const HANG_MS = 600_000

describe('published ports', { tags: 'long', timeout: HANG_MS }, () => {
  let site: DockerSite
  const h1 = () => site.engine('h1')
  const untilAll = (wanted: 'healthy' | 'refused') =>
    untilStatus(site.lab, 'h1', ({ checks, warnings }) => {
      const isRefused = warnings.some((text) => /^udp\/5000 gets no new .* in the container/u.test(text))
      return checks.every(({ health }) => health === wanted) && isRefused === (wanted === 'refused')
    })

  beforeAll(async () => {
    site = await DockerSite.up({
      hostsPerSegment: 1,
      family: 'both',
      daemonJson: { experimental: true, ip6tables: true },
    })
    await composeUp(h1(), WEB)
    await site.startDaemons({ services: SERVICES })
  }, HANG_MS)
  afterAll(() => site.down(), HANG_MS)

  it.each([
    ['docker-proxy', {}, true],
    ['DNAT', WITH_IPV6, false],
  ])('follows a re-created container that gets IPv6 through %s', async (_, networks, isWarned) => {
    await h1().sh('docker compose down')
    await composeUp(h1(), WEB, networks)
    await untilAll('healthy')
    const { stdout } = await h1().run(`DPR_CONFIG=${site.lab.paths('h1').config} dpr doctor --json`)
    expect(stdout.includes('IPv6 clients of tcp/80'), stdout).toBe(isWarned)
    h1().write('control/closed', '')
    await untilAll('refused')
    await h1().sh('rm control/closed')
    await untilAll('healthy')
  })

  it('fails a deploy whose server never opens its UDP port', async () => {
    // Docker opens the host's sockets first, so with a slow runtime the first searches for the container fail.
    h1().write(
      'runc',
      '#!/bin/sh\ncase "$*" in *" create "*) sleep 7 ;; esac\nPATH=/usr/sbin:/usr/bin exec runc "$@"\n',
    )
    await h1().sh('chmod +x runc && cp runc /opt/bin')
    const { code, stderr } = await h1().run(`dpr node deploy --force --service udp/5000 --health-timeout 20s -- \
      sh -c 'touch control/closed && docker compose up --wait --force-recreate'`)
    expect(stderr).toContain('udp/5000 (connections are refused)')
    expect(code).not.toBe(0)
  })
})
