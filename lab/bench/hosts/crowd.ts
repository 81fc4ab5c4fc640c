/**
 * Manages a large number of connections to one lab address, with client processes in the client namespace and echo
 * servers on the nodes. Checks whether all connections survive an event, and how long they take to respond.
 */
import type { ChildProcess } from 'node:child_process'
import { extname, join } from 'node:path'
import { createInterface, type Interface } from 'node:readline'
import type { Order, ClientProof } from './crowd-client-main.ts'
import type { Lab } from '../../lab.ts'
import { unlessEnded } from '../../waiting.ts'

const SERVERS_PER_HOST = 4
/** Largest number of connections of a client process. Each process has an address of its own. */
const PER_CLIENT_MAX = 17_000
/** Ending of the programs' names: from a checkout the sources are run, from a package the compiled files. */
const ENDING = extname(import.meta.filename)
const SERVER = `${process.execPath} ${join(import.meta.dirname, `crowd-server-main${ENDING}`)}`
/** Shell command that serves on the lab's hosts. */
export const CROWD_SERVER = `for i in ${Array.from({ length: SERVERS_PER_HOST }, (_, i) => i).join(' ')}; do ${SERVER} & done; wait`

/** Numbers that say what became of connections that were asked, and how long they had to wait. */
export interface Proof extends Omit<ClientProof, 'tookMs'> {
  medianMs: number
  p99Ms: number
  slowestMs: number
}

/** Processes in the client's namespace that hold connections to an address: none may open more than some 20,000 files. */
export class Crowd {
  readonly count: number
  readonly #children: { child: ChildProcess; lines: Interface }[]

  private constructor(count: number, children: { child: ChildProcess; lines: Interface }[]) {
    this.count = count
    this.#children = children
  }

  static async open(lab: Lab, address: string, count: number, signal: AbortSignal): Promise<Crowd> {
    const program = join(import.meta.dirname, `crowd-client-main${ENDING}`)
    const size = Math.ceil(count / PER_CLIENT_MAX)
    const children: { child: ChildProcess; lines: Interface }[] = []
    for (let i = 0; i < size; i++) {
      const source = `10.9.0.${20 + i}`
      await lab.exec('client', ['ip', 'address', 'replace', `${source}/24`, 'dev', 'eth0'])
      const own = Math.floor(count / size) + (i < count % size ? 1 : 0)
      const argv = [process.execPath, program, source, address, String(own)]
      const child = lab.spawn('client', argv, ['pipe', 'pipe', 'inherit'])
      children.push({ child, lines: createInterface({ input: child.stdout! }) })
    }
    const crowd = new Crowd(count, children)
    try {
      await unlessEnded(signal, Promise.all(children.map(nextLine)))
    } catch (error) {
      crowd.end()
      throw error
    }
    return crowd
  }

  /**
   * Has so many of the connections, spread over all of them, say something and wait until it comes back.
   * @param withinMs each at a moment of its own within this time; 0: one after another, as quickly as they are answered
   */
  async prove(asked: number, withinMs = 0): Promise<Proof> {
    const order: Order = { asked: Math.ceil(asked / this.#children.length), withinMs }
    const proofs = await Promise.all(
      this.#children.map(async (each) => {
        const line = nextLine(each)
        each.child.stdin!.write(`${JSON.stringify(order)}\n`)
        return JSON.parse(await line) as ClientProof
      }),
    )
    const sum = (key: Exclude<keyof ClientProof, 'tookMs'>): number =>
      proofs.reduce((total, proof) => total + proof[key], 0)
    const took = proofs.flatMap(({ tookMs }) => tookMs).toSorted(([a], [b]) => a - b)
    return {
      asked: sum('asked'),
      alive: sum('alive'),
      broken: sum('broken'),
      silent: sum('silent'),
      wrong: sum('wrong'),
      medianMs: msOfShare(took, 0.5),
      p99Ms: msOfShare(took, 0.99),
      slowestMs: msOfShare(took, 1),
    }
  }

  end(): void {
    for (const { child } of this.#children) child.kill('SIGKILL')
  }
}

function nextLine({ child, lines }: { child: ChildProcess; lines: Interface }): Promise<string> {
  return new Promise((resolve, reject) => {
    lines.once('line', resolve)
    child.once('exit', (code) => reject(new Error(`a client process exited with ${code}`)))
  })
}

/** Time within which this share of the connections was answered. @param took in rising order */
function msOfShare(took: ClientProof['tookMs'], share: number): number {
  const wanted = share * took.reduce((sum, [, connections]) => sum + connections, 0)
  let seen = 0
  for (const [ms, connections] of took) {
    seen += connections
    if (seen >= wanted) return ms
  }
  return 0
}
