import { expect, it } from 'vitest'
import { PushPace, type PushSample } from '../../../policy/requests/push-pace.ts'

const FAST = { inFlight: 0, rate: 15, responseMs: 0.3 }
const SLOW = { inFlight: 1, rate: 15, responseMs: 40 }

/** Samples every 100 ms. No packet triggers a push. @returns the steps at which the daemon pushes */
function run(steps: number, sampleAt: (step: number) => Partial<PushSample & PushSample['counted']>) {
  const pace = new PushPace()
  const pushes: number[] = []
  let pushed = { live: 0, open: 0 }
  for (let step = 0; step < steps; step++) {
    const { live = 0, open = 0, ...changes } = sampleAt(step)
    const usual = { decisive: 'open', counted: { live, open }, pushed, connections: 0, brief: 0, load: FAST } as const
    if (!pace.update({ ...usual, ...changes }, 100 * step)) continue
    pushed = { live, open: (open + pace.openBase) | 0 }
    pushes.push(step)
  }
  return { pace, pushes, pushed }
}

it.for<[string, Parameters<typeof run>[1], Partial<PushPace>, number[]]>([
  ['an idle service is exact and silent', () => ({}), { isSending: true, openSlack: 0 }, []],
  ['a monitor leaves it exact', (i) => ({ brief: Number(i % 10 === 9) }), { openSlack: 0 }, []],
  ['brief connections are not pushed', (i) => ({ brief: 1.5, open: Number(i % 9 === 8) }), { openSlack: 1 }, []],
  ['one that lasts among them is', (i) => ({ brief: 1.5, open: Number(i >= 85) }), { openRest: 1 }, [86]],
  ['requests are ignored while connections decide', (i) => ({ live: i }), { liveSlack: Infinity }, []],
  ['fast requests have slack', (i) => ({ decisive: 'live', live: i % 3 }), { liveSlack: 2 }, []],
  [
    'slow requests are exact, and repeated',
    (i) => ({ decisive: 'live', load: SLOW, live: Number(i >= 10 && i < 20) }),
    { liveSlack: 0, openSlack: Infinity },
    [10, 16, 20],
  ],
  ['nothing is sent while reports decide', (i) => ({ decisive: undefined, open: i }), { isSending: false }, []],
])('%s', ([, sampleAt, pace, pushes]) => expect(run(100, sampleAt)).toMatchObject({ pace, pushes }))

it.for([0, 2 ** 31 - 2])('corrects unseen closes, but not a lagging flow table (counter at %i)', (first) => {
  const found = run(150, (i) => ({ open: (first + (i >= 10 ? 4 : 0)) | 0, connections: i >= 35 && i < 80 ? 4 : 0 }))
  expect(found).toMatchObject({ pushes: [10, 110], pushed: { open: 0 } })
})

it('is silent during a slow SYN flood, and resumes after it', () => {
  const after = (steps: number) => run(steps, (i) => ({ open: 10 * Math.min(i, 100) })).pace.isSending
  expect([40, 100, 200].map(after)).toEqual([false, false, true])
})
