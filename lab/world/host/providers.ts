/** A simulated host's clients of the provider's API: for floating IPs, for DNS records, and the announce hook. */
import { NodeError } from '../../../node/base/errors.ts'
import { RecordConflict } from '../../../node/host/dns/provider.ts'
import type { Host } from '../../../node/host/host.ts'
import { AddressLocked, RateLimited } from '../../../node/host/provider-api/errors.ts'
import { parseIpv4 } from '../../../system/ip/ip-text.ts'
import { API_ADDRESS } from '../../cloud/rules.ts'
import { API_PORT, type ApiRequest, type ApiResponse } from '../cloud/api.ts'
import type { Process } from '../machine/kernel.ts'
import type { Stack } from '../machine/stack.ts'
import { ANNOUNCE_HOOK, DNS_NAME } from '../spec.ts'

/** As in the real clients. A move may take longer once the API has acknowledged it. */
const REQUEST_MS = 10_000
const RETRY_AFTER_MS = 60_000
export const NAMES_HOOK = '/etc/dpr/names'

export function simulatedProviders(stack: Stack, process: Process): Pick<Host, 'providers' | 'runProgram'> {
  const call = async (request: ApiRequest, signal: AbortSignal): Promise<ApiResponse> => {
    const response = await exchange(stack, process, request, signal)
    if (response?.status === 'ok' || response?.status === 'foreign') return response
    if (response?.status === 'rate-limited') throw new RateLimited('the provider', RETRY_AFTER_MS)
    if (response?.status === 'locked') throw new AddressLocked('the provider', 'the address')
    if (response?.status === 'conflict') throw new RecordConflict('the provider', DNS_NAME)
    throw new NodeError('E_PROVIDER_API', `the API ${response === undefined ? 'does not respond' : 'is unavailable'}`)
  }
  const read = (signal: AbortSignal) => call({ call: 'read' }, signal)
  return {
    providers: {
      floatingIps: async ({ addresses }) => ({
        identify: ({ name }, signal) => read(signal).then(() => name),
        async current(signal) {
          const { assignments, status } = await read(signal)
          const missing = status === 'foreign' ? new NodeError('E_PROVIDER_API', 'no such address') : undefined
          return {
            byAddress: new Map(addresses.map((one) => [one, missing ?? { server: assignments[one] }])),
            requests: 1,
          }
        },
        assign: async (address, server, signal) => void (await call({ call: 'assign', address, server }, signal)),
        check: (_, signal) => read(signal).then(() => true),
      }),
      dns: async ({ ttlSeconds }) => ({
        ttlSeconds,
        async read(signal) {
          const set = { name: DNS_NAME, ttlSeconds, addresses: (await read(signal)).record }
          return {
            sets: [
              { ...set, type: 'A' },
              { ...set, type: 'AAAA', addresses: [] },
            ],
          }
        },
        async write(changes, signal) {
          for (const { before, addresses } of changes)
            await call({ call: 'write-record', before: before.addresses, addresses }, signal)
        },
      }),
    },
    async runProgram({ path, env, timeoutMs, signal }) {
      if (path !== ANNOUNCE_HOOK && path !== NAMES_HOOK) return { why: 'does not exist', errno: 'ENOENT' }
      const request: ApiRequest =
        path === NAMES_HOOK
          ? { call: 'write-record', addresses: env['DPR_ADDRESSES']!.split(' ') }
          : { call: 'assign', address: env['DPR_ADDRESS']!, server: env['DPR_NODE']! }
      const response = await exchange(
        stack,
        process,
        request,
        AbortSignal.any([AbortSignal.timeout(timeoutMs), ...(signal ? [signal] : [])]),
      )
      return response?.status === 'ok' ? undefined : { why: 'exited with code 1' }
    },
  }
}

function exchange(
  stack: Stack,
  process: Process,
  request: ApiRequest,
  signal: AbortSignal,
): Promise<ApiResponse | undefined> {
  const { promise, resolve } = Promise.withResolvers<ApiResponse | undefined>()
  const socket = stack.connect(parseIpv4(API_ADDRESS), API_PORT)
  const abort = (): void => socket.abort()
  socket.onOpen = () => process.post(() => socket.write(Buffer.from(JSON.stringify(request))))
  socket.onData = (data) => process.post(() => resolve(JSON.parse(Buffer.from(data).toString()) as ApiResponse))
  socket.onEnd = () => process.post(() => resolve(undefined))
  process.post(() => (request.call !== 'assign' || socket.unacknowledgedBytes > 0) && abort(), REQUEST_MS)
  process.onExit(abort)
  if (signal.aborted) abort()
  else signal.addEventListener('abort', abort)
  return promise.finally(() => {
    signal.removeEventListener('abort', abort)
    abort()
  })
}
