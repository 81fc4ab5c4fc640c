/**
 * Validates policy settings. They are checked once, when they are read from the configuration or received by gossip, so
 * the policies can trust them.
 */
import { PolicyError } from './errors.ts'
import { isPrime } from './maglev.ts'
import { policies } from './policies.ts'
import type { PolicySettings } from './types.ts'

/** Maximum ring size, equal to the size of the datapath's ring array. */
const RING_SLOTS_LIMIT = 1_024
/** Maximum Maglev table size. Every snapshot contains the table as 16-bit indices, which takes up to 128 KiB. */
const MAGLEV_SLOTS_LIMIT = 65_537

/**
 * Inclusive ranges of the settings. All values must be finite. The upper limits for `tolerance`, `z` and `minLoad` are
 * so high that a node with these values practically never redirects.
 */
const RANGES = {
  tolerance: [0, 100],
  z: [0, 100],
  minLoad: [0, 100],
  slowStartMs: [0, 3_600_000],
  ringSlotsMax: [1, RING_SLOTS_LIMIT],
  maglevSlots: [2, MAGLEV_SLOTS_LIMIT],
  reportFreshMs: [0, 3_600_000],
  reportStaleMs: [0, 3_600_000],
} as const satisfies Record<
  Exclude<keyof PolicySettings, 'name' | 'hasSmallHashTable' | 'previous'>,
  readonly [number, number]
>

/**
 * Returns a frozen copy of the settings.
 * @throws PolicyError `E_POLICY_SETTINGS`, naming the first setting that is out of range
 */
export function validateSettings(settings: PolicySettings): PolicySettings {
  if (!Object.hasOwn(policies, settings.name)) {
    throw wrong('name', settings.name, `Choose one of ${Object.keys(policies).join(', ')}.`)
  }
  for (const [key, [least, most]] of Object.entries(RANGES)) {
    const value = settings[key as keyof typeof RANGES]
    // The negated comparison also rejects NaN.
    if (!(value >= least && value <= most)) throw wrong(key, value, `Choose a number from ${least} to ${most}.`)
  }
  if (!Number.isInteger(settings.ringSlotsMax)) {
    throw wrong('ringSlotsMax', settings.ringSlotsMax, 'Choose an integer.')
  }
  if (!isPrime(settings.maglevSlots)) {
    throw wrong(
      'maglevSlots',
      settings.maglevSlots,
      'Choose a prime above 100 × the number of nodes, such as 2039 or 32771.',
    )
  }
  if (settings.reportStaleMs < settings.reportFreshMs) {
    throw wrong('reportStaleMs', settings.reportStaleMs, 'Choose at least the value of reportFreshMs.')
  }
  return Object.freeze({ ...settings })
}

function wrong(key: string, value: unknown, remedy: string): PolicyError {
  return new PolicyError('E_POLICY_SETTINGS', `policy setting ${key} cannot be ${String(value)}`, remedy)
}
