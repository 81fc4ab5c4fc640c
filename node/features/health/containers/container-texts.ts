/** Describes the state of a service's containers, for the daemon and `dpr doctor`. Pure. */
import { editDistance } from '../../../base/config/did-you-mean.ts'
import { someOf } from '../../../base/format.ts'
import type { ContainerState, Phase, Selector } from './container-table.ts'

export interface Texts {
  why: string
  remedy: string
}

const SUGGESTED_MAX = 3
const NORMAL = 'This is normal during an update.'
const TEXTS: Readonly<Record<Phase, [state: string, remedy: string]>> = {
  ready: ['is running', ''],
  unhealthy: ['fails its HEALTHCHECK', 'docker inspect shows the output of the HEALTHCHECK.'],
  lingering: ['still runs after its stop signal', 'If it is not being stopped, restart it.'],
  stopping: ['is being stopped', NORMAL],
  starting: ['is starting', NORMAL],
  paused: ['is paused', 'Unpause the container.'],
  restarting: ['has exited and is restarting', 'Check its log.'],
  unknown: ['cannot be inspected, so only health checks and port probes apply', 'Run docker inspect on it.'],
  stopped: ['is not running', 'Start the container, or check its log.'],
}

export function containerTexts({ name, phase }: ContainerState): Texts {
  const [state, remedy] = TEXTS[phase]
  return { why: `container ${name} ${state}`, remedy }
}

/** @param existing labels to suggest */
export function unmatchedTexts(selector: Selector, existing: readonly string[]): Texts {
  const wrong = selector.find((label) => !existing.includes(label)) ?? selector[0]!
  const closest = existing
    .map((label) => ({ label, distance: editDistance(wrong, label) }))
    .toSorted((a, b) => a.distance - b.distance)
    .map(({ label }) => label)
  const hint = closest.length === 0 ? '' : ` Existing labels: ${someOf(closest, SUGGESTED_MAX)}.`
  return {
    why: `no container matches ${selector.join(' and ')}`,
    remedy: `Start the container, or correct the service's containers key.${hint}`,
  }
}

export function unavailableText(error: string): string {
  return `cannot follow Docker or Podman (${error}), so only health checks and port probes apply`
}
