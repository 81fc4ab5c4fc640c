/**
 * Fuzzes the parser, the core and the segmenter: `npm run fuzz -- [--packets K] [--seed N]`. `--packets` is in
 * thousands, and the default is ten million packets. The seed is printed at the start and with every failure, and
 * `--seed` repeats a run.
 */
import { parseArgs } from 'node:util'
import { PacketFuzzer } from './packet-fuzzer.ts'

/** Number of packets for which a core lives, with its table and its snapshots. */
const PACKETS_PER_SEED = 100_000
const PROGRESS_SEEDS = 10
/** Largest value of `--packets`, in thousands; seeds have 30 bits. */
const PACKETS_MAX = 1_000_000
const SEED_MAX = 2 ** 30

function whole(option: string, text: string, max: number): number {
  const value = Number(text)
  if (/^\d{1,10}$/.test(text) && value >= 1 && value <= max) return value
  throw new Error(`--${option} is ${text}; it must be a whole number from 1 to ${max}`)
}

const { values } = parseArgs({ options: { packets: { type: 'string', default: '10000' }, seed: { type: 'string' } } })
const first = whole('seed', values.seed ?? String(1 + Math.floor(Math.random() * SEED_MAX)), SEED_MAX)
const seeds = Math.ceil((whole('packets', values.packets, PACKETS_MAX) * 1_000) / PACKETS_PER_SEED)
console.log(`seeds ${first} to ${first + seeds - 1}, ${PACKETS_PER_SEED} packets each; --seed ${first} repeats them`)
const reached = new Set<string>()
for (let i = 0; i < seeds; i++) {
  const fuzzer = new PacketFuzzer(first + i)
  fuzzer.run(PACKETS_PER_SEED)
  for (const name of fuzzer.reached.keys()) reached.add(name)
  if ((i + 1) % PROGRESS_SEEDS === 0) console.log(`${(i + 1) * PACKETS_PER_SEED} packets`)
}
console.log(`nothing that must hold was broken; ${reached.size} verdicts and reasons to drop were met`)
