/** Flows move to a packet thread in slices, whose buffers are transferred. */
import { expect, it } from 'vitest'
import { createHandoffFlows, sliceHandoffFlows, transferOfHandoffFlows } from '../../../datapath/flows/transfer.ts'

it("every slice has the new addresses, and its transfer leaves the sender's list intact", () => {
  const flows = { ...createHandoffFlows(2, 'destination', 0), newAddresses: Uint32Array.of(7) }
  const received = [0, 1].map((from) => {
    const slice = sliceHandoffFlows(flows, from, from + 1)
    return structuredClone(slice, { transfer: transferOfHandoffFlows(slice) })
  })
  expect([...received, flows].map(({ newAddresses }) => newAddresses?.[0])).toEqual([7, 7, 7])
})
