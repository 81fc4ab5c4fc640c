/** The operator rolls back an upgrade with the commands from the manual. */
import type { SetUp } from '../set-up.ts'

export default {
  what: 'a host that rolls back to 5e6e38d',
  versions: ['5e6e38d', 'today', '5e6e38d'],
  // `apt install` asks before a downgrade; apt-get -y refuses one unless it may.
  prepare: `echo 'APT::Get::allow-downgrades "true";' >/etc/apt/apt.conf.d/downgrades`,
} satisfies SetUp
