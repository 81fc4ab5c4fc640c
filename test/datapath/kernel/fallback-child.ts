/**
 * Child processes for the namespace test, one role each: `decap` (the code under test, driven by commands on stdin),
 * `encap` (tunnels packets for the VIP like an entry node), and `serve` and `upload` (the two ends of a TCP
 * connection). Each prints JSON lines on stdout.
 */
import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { flushCompileCache } from 'node:module'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { loadObject } from '../../../datapath/kernel/loader/libbpf.ts'
import { putFilter } from '../../../datapath/kernel/loader/tc-filter.ts'
import { HostError } from '../../../system/errors.ts'
import { parseMac } from '../../../system/ip/bytes.ts'
import { compileForKernel } from '../../../lab/harness/compile.ts'
import { addressBytes } from '../../../datapath/kernel/loader/address-map.ts'
import { createFallbackDecap } from '../../../datapath/kernel/fallback.ts'

const [role, argument = '{}'] = process.argv.slice(2)
const options = JSON.parse(argument) as Record<string, string>
const say = (value: unknown) => void process.stdout.write(`${JSON.stringify(value)}\n`)
const ifindexOf = (name: string) => Number(/^\d+/.exec(readInterface(name))?.[0])
const readInterface = (name: string) => readFileSync(`/sys/class/net/${name}/ifindex`, 'utf8')

function decap(): void {
  const fallback = createFallbackDecap()
  fallback.setScreening({ services: [{ protocol: 6, port: 80, table: 0 }] })
  createInterface(process.stdin).on('line', (line) => {
    const [command, list] = JSON.parse(line) as [Exclude<keyof typeof fallback, 'isMissing' | 'setScreening'>, string[]]
    try {
      if (command === 'attach') {
        const address = options['address']!
        fallback.attach(list.map((name) => ({ name, ifindex: ifindexOf(name), address })))
      } else if (command === 'detach') {
        fallback.detach()
      } else {
        fallback[command](list)
      }
      say('done')
    } catch (error) {
      if (!(error instanceof HostError)) throw error
      say({ code: error.code, message: error.message, remedy: error.remedy })
    }
  })
  say('ready')
}

function encap(): void {
  const { path, remove } = compileForKernel(join(import.meta.dirname, 'encap.bpf.c'))
  const macs = ['destinationMac', 'sourceMac'].map((name) => parseMac(options[name]!))
  // The constants are `way` of the program.
  const constants = Buffer.concat([
    ...['vip', 'source', 'destination'].map((name) => addressBytes(options[name]!)),
    new Uint8Array(Uint32Array.of(ifindexOf(options['out']!)).buffer),
    ...macs,
  ])
  const { programs } = loadObject({ path, programs: ['encap'], maps: [], constants })
  remove()
  say(putFilter({ ifindex: ifindexOf(options['in']!), priority: 1 }, programs.encap, 'encap'))
}

function serve(): void {
  const server = createServer((socket) => {
    const hash = createHash('sha256')
    socket.on('data', (chunk) => hash.update(chunk))
    socket.on('end', () => socket.end(hash.digest('hex')))
    socket.on('error', () => socket.destroy())
  })
  server.listen(Number(options['port']), options['address'], () => say('ready'))
}

/** Uploads bytes that differ everywhere, so that a lost, doubled or damaged segment shows in the hash. */
function upload(): void {
  const body = Buffer.alloc(Number(options['bytes']))
  for (let at = 0; at + 4 <= body.length; at += 4) body.writeUInt32LE(Math.imul(at, 0x9e3779b1) >>> 0, at)
  const socket = connect({ host: options['address']!, port: Number(options['port']) }, () => socket.end(body))
  let answer = ''
  socket.setEncoding('latin1')
  socket.on('data', (text: string) => (answer += text))
  socket.on('close', () => say({ intact: answer === createHash('sha256').update(body).digest('hex'), answer }))
  socket.on('error', (error) => say({ error: error.message }))
}

// Node.js saves the cache only on a normal exit, and the tests kill this program.
flushCompileCache()

const roles: Record<string, () => void> = { decap, encap, serve, upload }
roles[role!]!()
