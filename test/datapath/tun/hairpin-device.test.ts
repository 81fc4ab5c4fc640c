/** What the hairpin device does after its creation has failed. */
import { expect, it } from 'vitest'
import { HairpinDevice } from '../../../datapath/tun/hairpin-device.ts'
import { HostError } from '../../../system/errors.ts'
import { KilledCommandError } from '../../../system/linux/command.ts'

const ENDPOINT = { protocol: 'tcp', address: '192.0.2.1', port: 80 } as const
const TIMEOUT = new KilledCommandError('E_HOST_COMMAND', 'ip: killed', '')
const REFUSAL = new HostError('E_NO_TUN', 'no driver', '')

it.each([
  ['tries again after a timeout', TIMEOUT, false, 2],
  ['does not try again after a refusal', REFUSAL, false, 1],
  ['stays closed after a timeout', TIMEOUT, true, 1],
])('%s', async (_, error, isClosed, expected) => {
  let attempts = 0
  const device = new HairpinDevice(() => {
    attempts++
    return Promise.reject(error)
  })
  const first = device.portProbe(ENDPOINT)
  if (isClosed) await device.close()
  expect(await first).toBeUndefined()
  expect(await device.portProbe(ENDPOINT)).toBeUndefined()
  expect(attempts).toBe(expected)
})
