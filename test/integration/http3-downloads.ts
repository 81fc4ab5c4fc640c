/**
 * HTTP/3 downloads whose duration the test controls, behind a NAT that rebinds client ports on demand. Half of each
 * file is sent at once and the rest when the test releases it. In between, occasional bytes show that the connection is
 * alive.
 */
import { randomBytes } from 'node:crypto'
import { mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { onTestFinished } from 'vitest'
import type { Lab } from '../../lab/lab.ts'
import { HTTP3_PORT, http3Client, http3Server } from '../../lab/server/http3.ts'
import { eventually } from '../patience.ts'

const FILE_BYTES = 400_000
const BACKEND_PORT = 8_081
/** Ports of clients: `count` of them from `first` on, and as many behind them for each time that the NAT gives clients others. */
const PORTS = { first: 20_000, count: 1_000 }
const TIMES_MAX = 9
/** Time limit of a connection on which nothing arrives: a lost one ends like this. */
const LOST_AFTER_S = 180

/** Server behind nginx on each host. */
const BACKEND = `
const { createServer } = require('node:http')
const { existsSync, readFileSync } = require('node:fs')
createServer((request, response) => {
  const bytes = readFileSync('whole')
  let sent = bytes.length >> 1
  response.writeHead(200, { 'content-length': bytes.length })
  response.write(bytes.subarray(0, sent))
  const timer = setInterval(() => {
    if (existsSync('go')) response.end(bytes.subarray(sent))
    else response.write(bytes.subarray(sent, ++sent))
    if (response.writableEnded) clearInterval(timer)
  }, 500)
  response.on('close', () => clearInterval(timer))
}).listen(${BACKEND_PORT}, '127.0.0.1')`

/** Server for `labUp({ server })`. */
export function heldServer(): string {
  const held = `location = /held { proxy_pass http://127.0.0.1:${BACKEND_PORT}; proxy_buffering off; proxy_read_timeout 600; }`
  return [`cd "$DPR_DIR"; '${process.execPath}' -e "${BACKEND}" &`, http3Server(held)].join('\n')
}

/** Gives every client of UDP another port; packets to the ports before still arrive. */
async function translate(lab: Lab, times: number): Promise<void> {
  const ports = Array.from({ length: PORTS.count }, (_, i) => PORTS.first + i)
  const outside = (time: number, port: number): number => port + time * PORTS.count
  const out = ports.map((port) => `${port} : ${outside(times, port)}`)
  const back = Array.from({ length: times }, (_, i) => ports.map((port) => `${outside(i + 1, port)} : ${port}`)).flat()
  const rules = `table ip nat0 { }
delete table ip nat0
table ip nat0 {
  map out { type inet_service : inet_service; elements = { ${out.join(', ')} }; }
  map back { type inet_service : inet_service; elements = { ${back.join(', ')} }; }
  chain leave { type filter hook postrouting priority 0; udp dport ${HTTP3_PORT} udp sport set udp sport map @out; }
  chain enter { type filter hook prerouting priority -300; udp sport ${HTTP3_PORT} udp dport set udp dport map @back; }
}`
  const file = join(lab.paths(lab.hosts[0]!.name).directory, 'nat.nft')
  writeFileSync(file, rules)
  const { code, stderr } = await lab.exec('client', ['nft', '-f', file])
  if (code !== 0) throw new Error(`the clients' NAT: ${stderr.slice(0, 1_000)}`)
}

interface Download {
  file: string
  child: ChildProcess
  ended: Promise<unknown>
  words: string
}

export class Http3Downloads {
  readonly #lab: Lab
  readonly #directory: string
  readonly #whole = randomBytes(FILE_BYTES)
  readonly #downloads: Download[] = []
  #times = 0

  constructor(lab: Lab) {
    this.#lab = lab
    this.#directory = join(lab.paths(lab.hosts[0]!.name).directory, 'downloads')
    for (const { name } of lab.hosts) writeFileSync(join(lab.paths(name).work, 'whole'), this.#whole)
  }

  /** Begins `count` downloads, and returns when half of each file has arrived. They end with the test at the latest. */
  async begin(address: string, count: number): Promise<void> {
    onTestFinished(async () => await this.#clear())
    await this.#lab.exec('client', [
      'sysctl',
      '-qw',
      `net.ipv4.ip_local_port_range=${PORTS.first} ${PORTS.first + PORTS.count - 1}`,
    ])
    for (const { name } of this.#lab.hosts) rmSync(join(this.#lab.paths(name).work, 'go'), { force: true })
    for (let i = 0; i < count; i++) {
      const directory = join(this.#directory, String(this.#downloads.length))
      mkdirSync(directory, { recursive: true })
      const url = `https://${address}/held`
      const options = ['--quiet', '--exit-on-all-streams-close', `--timeout=${LOST_AFTER_S}s`, '--download', directory]
      const child = this.#lab.spawn('client', http3Client([...options, address, String(HTTP3_PORT), url]))
      const download = { file: join(directory, 'held'), child, ended: once(child, 'close'), words: '' }
      child.stderr!.on('data', (text: Buffer) => (download.words = (download.words + text.toString()).slice(-500)))
      this.#downloads.push(download)
    }
    await eventually(
      'downloads that have begun',
      () => this.#downloads.filter(({ file }) => sizeOf(file) >= FILE_BYTES / 2).length,
      (begun) => begun === this.#downloads.length,
    )
  }

  /**
   * Gives all clients another port. Once is the most for a connection: nginx 1.26 then lacks an id by which it could answer to a
   * third port ("no available client ids for new path").
   */
  async changePorts(): Promise<void> {
    if (++this.#times > TIMES_MAX) throw new Error('there are no more ports')
    await translate(this.#lab, this.#times)
  }

  /** Lets the rest of all files come. @returns for each that did not arrive whole how much of it did, and what its client said */
  async end(): Promise<string[]> {
    for (const { name } of this.#lab.hosts) writeFileSync(join(this.#lab.paths(name).work, 'go'), '')
    await Promise.all(this.#downloads.map(({ ended }) => ended))
    const lost = this.#downloads.filter(({ file }) => !readFileSync(file).equals(this.#whole))
    const told = lost.map(({ file, words }) => `${sizeOf(file)} of ${FILE_BYTES} bytes; ${words.trim()}`)
    await this.#clear()
    return told
  }

  async #clear(): Promise<void> {
    for (const { child } of this.#downloads) child.kill('SIGKILL')
    await Promise.all(this.#downloads.map(({ ended }) => ended))
    this.#downloads.length = 0
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

function sizeOf(file: string): number {
  return statSync(file, { throwIfNoEntry: false })?.size ?? 0
}
