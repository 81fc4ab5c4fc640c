/** Opens connections of a line protocol from any machine of a lab (line-client-main.ts). */
import type { ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { Lab } from '../../lab/lab.ts'
import type { Calls, Target } from './line-client-main.ts'

export class LineClients {
  readonly #lab: Pick<Lab, 'spawn'>
  readonly #children = new Map<string, ChildProcess>()
  readonly #pending: ((result: string) => void)[] = []
  #ids = 0
  #isClosed = false

  constructor(lab: Pick<Lab, 'spawn'>) {
    this.#lab = lab
  }

  /** Opens a connection. Its `state` is `open` or an error code. */
  async open(machine: string, target: Target) {
    const id = String(this.#ids++)
    return {
      state: await this.#call(machine, 'open', id, target),
      ask: (line = '') => this.#call(machine, 'ask', id, line),
      untilClosed: () => this.#call(machine, 'untilClosed', id),
      close: () => this.#call(machine, 'close', id),
    }
  }

  /** Sends one line on a new connection. @returns the response, or an error code */
  async ask(machine: string, target: Target, line = ''): Promise<string> {
    const connection = await this.open(machine, target)
    const result = connection.state === 'open' ? await connection.ask(line) : connection.state
    await connection.close()
    return result
  }

  /** Sends a UDP datagram. @returns the response, or an error code */
  exchange(machine: string, target: Target, text = 'x'): Promise<string> {
    return this.#call(machine, 'exchange', target, text)
  }

  /** Calls that are still in progress never resolve. */
  close(): void {
    this.#isClosed = true
    for (const child of this.#children.values()) {
      child.stdin!.destroy()
      child.kill()
    }
  }

  #call<Name extends keyof Calls>(machine: string, name: Name, ...args: Parameters<Calls[Name]>): Promise<string> {
    if (!this.#children.has(machine)) {
      const child = this.#lab.spawn(
        machine,
        [process.execPath, join(import.meta.dirname, 'line-client-main.ts')],
        ['pipe', 'pipe', 'inherit'],
      )
      createInterface({ input: child.stdout! }).on('line', (line) => {
        const [number, result] = JSON.parse(line) as [number, string]
        this.#pending[number]!(result)
      })
      this.#children.set(machine, child)
    }
    return new Promise((resolve) => {
      if (this.#isClosed) return
      this.#children.get(machine)!.stdin!.write(`${JSON.stringify([this.#pending.push(resolve) - 1, name, ...args])}\n`)
    })
  }
}
