/** `dpr node boot`: makes the host changes that must precede the servers. dpr-boot.service runs this command. */
import { existsSync } from 'node:fs'
import { Command, Flags } from '@oclif/core'
import { configFileOf, loadConfig, loadValidSections } from '../../../node/base/config/config.ts'
import { installAccessLists } from '../../../node/daemon/start/early-access.ts'
import { setNonlocalBind, vipFamilies } from '../../../node/host/boot/nonlocal-bind.ts'
import { liftLists, liftListsFlag, LISTS_TEXTS, observeLists } from '../../access-lists.ts'
import { configFlags } from '../../socket-flags.ts'

export default class NodeBoot extends Command {
  static override summary = 'Prepare the host early at boot: install the access lists, and let servers bind VIPs.'
  static override description =
    'Sets ip_nonlocal_bind for each address family that has VIPs, and adds no address. dpr-boot.service runs this ' +
    'command; without systemd, run it before the servers start. The sysctl stays after dpr node stop. A missing or ' +
    'invalid configuration is not an error.'
  static override examples = ['<%= config.bin %> node boot', '<%= config.bin %> node boot --undo']
  static override flags = {
    config: configFlags.config,
    undo: Flags.boolean({ summary: 'revert the sysctls; the access lists stay in force' }),
    'lift-access-lists': { ...liftListsFlag['lift-access-lists'], dependsOn: ['undo'] },
  }

  override async run(): Promise<void> {
    const { flags } = await this.parse(NodeBoot)
    const file = flags.config ?? configFileOf(process.env)
    // An error in an unrelated key stops the daemon, and must not stop the servers too.
    const sections = loadValidSections(file, process.env)
    if (flags.undo) {
      const lists = await (flags['lift-access-lists'] ? liftLists : observeLists)(sections.runtimeDirectory)
      if (lists === 'lifted') this.log('the access lists are lifted whenever no datapath enforces them')
      else if (lists) this.log(LISTS_TEXTS[lists])
    } else {
      const config = wholeConfig(file) ?? { broken: sections }
      if (await installAccessLists(config, (text) => this.warn(text))) this.log('the access lists are in force')
    }
    if (!flags.undo && sections.publishedRanges === undefined) {
      if (existsSync(file)) this.warn(`cannot read the VIP ranges from ${file}; run dpr config check`)
      return
    }
    const families = flags.undo ? [] : vipFamilies(sections)
    for (const assignment of await setNonlocalBind(families, sections.runtimeDirectory)) this.log(assignment)
  }
}

function wholeConfig(file: string) {
  try {
    return { valid: loadConfig({ file, env: process.env, flags: {} }) }
  } catch {
    return undefined
  }
}
