/**
 * Real-world host set-ups for upgrade tests. Each file in set-ups/ describes what a host has besides DPR. Two
 * hosts, one with systemd and one without, run the previous release, upgrade to this version, and roll back. Each version is
 * installed over the other with no other change to the host. Connections stay open throughout, and none may be lost.
 * plans.ts lists the set-ups that share a cluster.
 *
 * To add a set-up, for example after a bug report, write set-ups/NAME.ts and export a `SetUp`. Its `prepare` script
 * reproduces the reported host with the commands that an operator would type. The tests need no change. To run only
 * one set-up, on both hosts:
 *
 *     SET_UPS=NAME npx vitest run --project kernel test/updates
 */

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
  /** Whether DPR is installed as a checkout in /opt/dpr instead of as a package. */
  isCheckout?: true
  /**
   * Whether the host's own rules let no new connection in while no daemon runs: new connections count only when the next one
   * does.
   */
  isClosedMeanwhile?: true
  /** The supervisor, if the set-up needs a specific one. */
  supervisor?: Supervisor
}
