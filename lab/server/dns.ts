/**
 * DNS for a lab: Knot from Debian 13 serves one zone next to each host's web server, and dnsperf generates the load.
 */
import { DebianPrograms } from '../debian-programs.ts'
import { NGINX_SERVER } from './nginx.ts'

export const DNS_PORT = 53
/** A name in the zone. */
export const DNS_NAME = 'www.example.org'

const programs = new DebianPrograms('dns-trixie', 'knot,dnsperf')

const CONFIG = `
server:
  rundir: $DPR_DIR
  listen: 0.0.0.0@${DNS_PORT}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: $DPR_DIR
log:
  - target: stderr
    any: warning
zone:
  - domain: example.org
    file: $DPR_DIR/zone`

const ZONE = `
@ 3600 SOA ns1 hostmaster 1 3600 900 604800 300
@ 3600 NS ns1
ns1 3600 A 10.1.0.53
www 3600 A 10.1.0.101`

/** Shell command for `labUp({ server })` that serves DNS, besides what NGINX_SERVER serves. */
export function dnsServer(): string {
  programs.fetch()
  return [
    `cat > "$DPR_DIR/knot.conf" <<END${CONFIG}\nEND`,
    `cat > "$DPR_DIR/zone" <<'END'\n$ORIGIN example.org.${ZONE}\nEND`,
    `${programs.command('usr/sbin/knotd').join(' ')} -c "$DPR_DIR/knot.conf" &`,
    NGINX_SERVER,
  ].join('\n')
}

/** Command line of dnsperf, which asks. */
export function dnsperf(args: readonly string[]): string[] {
  programs.fetch()
  return programs.command('usr/bin/dnsperf', args)
}
