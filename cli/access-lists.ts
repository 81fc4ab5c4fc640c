/** Decides whether `dpr node stop` and `dpr node open` lift the access lists. Units run these commands too. */
import { Flags } from '@oclif/core'

export const keepListsFlag = {
  'keep-access-lists': Flags.boolean({ summary: 'leave the access lists in force' }),
}

/** Whether ExecStop= or ExecStopPost= runs this command (systemd.exec(5)). This also covers older copies of the units. */
export function isUnitStopping(): boolean {
  return process.env['SERVICE_RESULT'] !== undefined
}
