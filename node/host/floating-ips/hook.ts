/**
 * The operator's `floatingIps.hook` program as a provider:
 *
 *     HOOK current ADDRESS           prints the server id, or nothing if the address is not assigned
 *     HOOK assign ADDRESS SERVER     exits when the move has finished
 */
import { isServerId } from '../../base/config/floating-ip-keys.ts'
import type { FloatingIpSettings } from '../../base/config/keys.ts'
import { NodeError } from '../../base/errors.ts'
import { withoutArguments } from '../../base/secrets.ts'
import { runHookProgram } from '../process/hook-program.ts'
import { errorDetail } from '../provider-api/errors.ts'
import type { Assignment, Assignments, FloatingIpProvider, HostIdentity } from './provider.ts'
import { requireAll } from './api.ts'

/** Timeout of `current`, which should need one API request. */
const CURRENT_TIMEOUT_MS = 10_000

export class HookProvider implements FloatingIpProvider {
  readonly #settings: FloatingIpSettings

  constructor(settings: FloatingIpSettings) {
    this.#settings = settings
  }

  async identify({ name }: HostIdentity): Promise<string> {
    const server = this.#settings.server ?? name
    if (isServerId(server)) return server
    throw new NodeError('E_PROVIDER_API', `the node name ${name} is not a valid server id`, {
      remedy: 'set floatingIps.server',
    })
  }

  /** Rejects if the hook fails for every address, because the cause is then unlikely to be an address. */
  async current(signal: AbortSignal): Promise<Assignments> {
    const { addresses } = this.#settings
    const entries = await Promise.all(addresses.map((address) => this.#read(address, signal)))
    if (entries.every((entry) => entry instanceof NodeError)) throw entries[0]!
    return { byAddress: new Map(addresses.map((address, i) => [address, entries[i]!])), requests: addresses.length }
  }

  async assign(address: string, server: string, signal: AbortSignal): Promise<void> {
    if (!this.#settings.addresses.includes(address)) {
      throw new NodeError('E_PROVIDER_API', `${address} is not in floatingIps.addresses`)
    }
    const result = await this.#run(['assign', address, server], this.#settings.moveTimeoutMs, signal)
    if (result instanceof NodeError) throw result
  }

  async check(_server: string, signal: AbortSignal): Promise<boolean> {
    requireAll(await this.current(signal))
    return false
  }

  async #read(address: string, signal: AbortSignal): Promise<Assignment | NodeError> {
    const output = await this.#run(['current', address], CURRENT_TIMEOUT_MS, signal)
    if (output instanceof NodeError) return output
    if (output === '' || isServerId(output)) return { server: output || undefined }
    const message = `the hook ${this.#settings.hook} printed no valid server id for ${address}`
    return new NodeError('E_PROVIDER_API', `${message} (${errorDetail(output, [])})`, {
      remedy: 'print only the id to standard output, or nothing if the address is not assigned',
    })
  }

  /** @returns the standard output, or the failure */
  async #run(args: [string, string, string?], timeoutMs: number, signal: AbortSignal): Promise<string | NodeError> {
    const path = this.#settings.hook!
    const env = { DPR_HOOK: 'floating-ip', DPR_ADDRESS: args[1], DPR_SERVER: args[2] ?? '' }
    let output = ''
    const onOutput = (text: string): void => void (output = text.trim())
    const program = { path, args: args as string[], env, timeoutMs, signal, onOutput }
    const failure = signal.aborted ? 'canceled' : await runHookProgram(program)
    if (failure === undefined) return output
    return new NodeError(
      'E_PROVIDER_API',
      `the hook ${withoutArguments(path)} ${args.join(' ')} failed: ${errorDetail(failure, [])}`,
      {
        remedy: 'run the hook by hand to see why',
      },
    )
  }
}
