/**
 * Detects from `nft list ruleset` output whether DNAT may lead to a server that a port probe from another interface
 * would miss.
 */
import { expect, it } from 'vitest'
import { translationsIn } from '../../../system/sockets/translations.ts'

const docker = `table ip nat {
	chain DOCKER {
		iifname "docker0" counter packets 0 bytes 0 return
		iifname != "docker0" meta l4proto tcp tcp dport 8080 counter packets 0 bytes 0 dnat to 172.17.0.2:80
	}

	chain PREROUTING {
		type nat hook prerouting priority dstnat; policy accept;
		fib daddr type local counter packets 3 bytes 180 jump DOCKER
	}
}`
const filter = `table inet filter {
	chain input {
		type filter hook input priority filter; policy drop;
		iifname "eth0" tcp dport 80 accept
		iifname "lo" jump trusted
	}
}`
const own = `table ip dpr_guard {
	chain leaving {
		iifname "eth0" comment "redirect"
	}
}`
const redirect = (match: string) => `table ip nat {
	chain pre {
		${match} tcp dport 80 redirect to :8080
	}
}`

it.each([
  ['no rules at all', '', 'none'],
  ['a firewall', filter, 'none'],
  ["only DPR's own tables", own, 'none'],
  ['Docker', docker, 'any'],
  ['a port redirected for all interfaces', redirect('fib daddr type local'), 'any'],
  ['a port redirected for one interface', redirect('iifname "eth0"'), 'by-interface'],
  ['a port redirected for some interfaces', redirect('iif { "eth0", "eth1" }'), 'by-interface'],
  ['per-interface chains as in firewalld, with Docker', `${filter}\n${docker}`, 'by-interface'],
] as const)('%s: %s', (_name, ruleset, expected) => {
  expect(translationsIn(ruleset)).toBe(expected)
})
