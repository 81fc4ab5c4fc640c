/** Models a busy host, on which a starting daemon needs seconds for its host changes. */
import { onTestFinished, vi } from 'vitest'
import { SimulatedSetup } from '../../lab/world/datapath/host-setup.ts'

/** Delays the next host setup, on whichever node it begins. */
export function delayNextSetup(ms: number): void {
  const prepare = vi.spyOn(SimulatedSetup.prototype, 'prepare')
  onTestFinished(() => prepare.mockRestore())
  prepare.mockImplementation(async function (this: SimulatedSetup, plan) {
    await new Promise((resolve) => setTimeout(resolve, ms))
    prepare.mockRestore()
    return this.prepare(plan)
  })
}
