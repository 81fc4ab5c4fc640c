/** A step of a run is one fault or one operation. */
import type { SimulatedNode } from '../machine/node.ts'
import type { Site } from '../site.ts'

export interface StepContext {
  site: Site
  node: SimulatedNode
  /** Another node, for steps that involve two. */
  peer: SimulatedNode
  durationMs: number
}

export interface StepType {
  /** Describes the step. `NODE` and `PEER` stand for the names. */
  text: string
  /** Resolves when the step has been undone. */
  run: (context: StepContext) => Promise<void>
}

/** Makes a step of changes that last for its duration. `apply` returns the functions that undo them. */
export function sustained(text: string, apply: (context: StepContext) => (() => unknown)[]): StepType {
  return {
    text,
    async run(context) {
      const undos = apply(context)
      await context.site.pass(context.durationMs)
      for (const undo of undos) undo()
    },
  }
}

/** Makes a step that does the same on all nodes at once. */
export function onAllNodes(text: string, run: StepType['run']): StepType {
  return {
    text,
    run: async (context) => void (await Promise.all(context.site.nodes.map((node) => run({ ...context, node })))),
  }
}
