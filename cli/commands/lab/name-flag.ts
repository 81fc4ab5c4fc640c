/** The `--name` flag that every lab command takes. */
import { Flags } from '@oclif/core'

export const nameFlag = Flags.string({ summary: 'name of the lab; several labs can run at once', default: 'lab' })
