/**
 * Real-world host set-ups for upgrade tests. Each file in set-ups/ describes what a host has besides DPR. Two
 * hosts, one with systemd and one without, run each older release and then the current version. Each version is
 * installed over the previous one with no other change to the host. Connections stay open throughout, and none may be
 * lost. plans.ts lists the set-ups that share a cluster.
 *
 * To add a set-up, for example after a bug report, write set-ups/NAME.ts and export a `SetUp`. Its `prepare` script
 * reproduces the reported host with the commands that an operator would type. The tests need no change. To run only
 * one set-up, on both hosts:
 *
 *     SET_UPS=NAME npx vitest run --project kernel test/updates
 */

/** Released versions by their commits, and this one. */
export const VERSIONS = ['501e46e', '5e6e38d', '396f6c9a', 'e8f4c2e5', '158457e6', '579dabae', 'today'] as const
export type Version = (typeof VERSIONS)[number]

/** Supervisor that runs the daemon and starts it again. */
export type Supervisor = 'systemd' | 'loop'

export interface SetUp {
  /** Property that makes the host special; the title of its tests. */
  what: string
  /**
   * Shell commands, as root, after `dpr init` has written /etc/dpr and before the first start. $SUPERVISOR names what runs the
   * daemon.
   */
  prepare?: string
  /**
   * Shell commands, as root, that update a host without a package: by then /opt/dpr is what `git pull` and `npm ci --omit=dev`
   * leave there.
   */
  update?: string
  /** Versions that the host served with, this one last; all unless given. Say in the file why one is left out. */
  versions?: readonly [Version, ...Version[]]
  /**
   * Whether the host's own rules let no new connection in while no daemon runs: new connections count only when the next one
   * does.
   */
  isClosedMeanwhile?: true
  /** The supervisor, if the set-up needs a specific one. */
  supervisor?: Supervisor
  /** Reason why this version does not serve the host yet: the test fails once it does. */
  fails?: string
}
