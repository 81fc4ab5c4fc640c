/** The V8 flags of processes that run many simulations. */
export const SIMULATION_FLAGS = [
  // The daemon has many functions that are warm but not hot, for which the top compiler tier costs more than it saves.
  '--invocation-count-for-turbofan=30000',
  // Most objects die young, and other simulations keep the other cores busy.
  '--min-semi-space-size=64',
  '--max-semi-space-size=64',
  '--no-parallel-scavenge',
]
