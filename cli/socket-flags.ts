/** Flags shared by the commands that query the daemon: the control socket path and JSON output. */
import { Flags } from '@oclif/core'
import { CONTROL_SOCKET_DEFAULT } from '../node/interfaces/api/control-client.ts'

/** Flag of the commands that can query either this node or the whole cluster. */
export const clusterFlag = {
  cluster: Flags.boolean({ summary: 'query all nodes instead of only this one' }),
}

export const socketFlags = {
  json: Flags.boolean({ summary: 'print the control API response as JSON' }),
  socket: Flags.string({
    summary: 'control socket of the daemon',
    helpValue: 'PATH',
    env: 'DPR_SOCKET',
    default: CONTROL_SOCKET_DEFAULT,
  }),
}

/** Flags of the commands that read the daemon's configuration, which also names its control socket. */
export const configFlags = {
  config: Flags.string({ summary: 'configuration file [env: DPR_CONFIG]', helpValue: 'PATH' }),
  socket: Flags.string({
    summary: 'control socket of the daemon; default: the one in runtimeDirectory',
    helpValue: 'PATH',
    env: 'DPR_SOCKET',
  }),
}
