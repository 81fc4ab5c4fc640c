/**
 * HTTP/3 for a lab: nginx 1.26 on every host, and the ngtcp2 client, which can change its source port mid-connection to
 * emulate NAT rebinding. Both come from Debian 13.
 */
import { join } from 'node:path'
import { DebianPrograms } from '../debian-programs.ts'
import { NGINX_SERVER } from './nginx.ts'

export const HTTP3_PORT = 443
export const HTTP3_SERVICES = [
  { protocol: 'tcp', port: 80 },
  { protocol: 'udp', port: HTTP3_PORT },
] as const

const programs = new DebianPrograms('http3-trixie', 'nginx,libnginx-mod-stream,ngtcp2-client')

/**
 * Shell command for `labUp({ server })` that serves what NGINX_SERVER does, by HTTP/3 as well. @param more further directives
 * for nginx's server
 */
export function http3Server(more = ''): string {
  programs.fetch()
  const quic = `listen ${HTTP3_PORT} quic reuseport; ssl_certificate $DPR_DIR/cert.pem; ssl_certificate_key $DPR_DIR/key.pem;`
  return [
    'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 9 -subj /CN=dpr.test ' +
      '-keyout "$DPR_DIR/key.pem" -out "$DPR_DIR/cert.pem" 2>/dev/null',
    NGINX_SERVER.replace('listen 80 backlog=4096;', `listen 80 backlog=4096; ${quic} ${more}`).replace(
      'exec nginx',
      `exec ${programs.command('usr/sbin/nginx').join(' ')}`,
    ),
  ].join('\n')
}

/** Command line of the client. */
export function http3Client(args: readonly string[]): string[] {
  programs.fetch()
  return programs.command('usr/bin/gtlsclient', args)
}

/**
 * nginx as a proxy of UDP, with a configuration of this name. @returns its command line, and the module that the configuration
 * loads
 */
export function nginxStream(file: string): { argv: string[]; module: string } {
  programs.fetch()
  const argv = programs.command('usr/sbin/nginx', ['-c', file, '-g', 'daemon off; user root;'])
  return { argv, module: join(programs.root, 'usr/lib/nginx/modules/ngx_stream_module.so') }
}
