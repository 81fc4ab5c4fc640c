/**
 * A web server for `node -e`. It responds with its name and the client address. `/large` returns a large response, and
 * a POST returns the SHA-256 of the body. `telling(name)` returns its command line.
 */
export const LARGE_BYTES = 2_000_000

const SCRIPT = `
  const { createHash } = require('node:crypto')
  require('node:http').createServer((request, response) => {
    if (request.url === '/large') return response.end(Buffer.alloc(${LARGE_BYTES}, 'x'))
    const hash = createHash('sha256')
    const from = request.socket.remoteAddress?.replace('::ffff:', '')
    request.on('data', (part) => hash.update(part)).on('end', () =>
      response.end(request.method === 'POST' ? hash.digest('hex') : process.argv[1] + ' ' + from + '\\n'))
  }).listen(80)`

export function telling(name: string): string[] {
  return [process.execPath, '-e', SCRIPT, name]
}
