/**
 * Files that each release has written, unedited, in a folder per release. The keys are throwaway keys.
 *
 * Each `MODE.yaml` is from `dpr init --name h1 --seeds 10.1.0.2:7600 --services tcp/80,tcp/443,tcp/3306,udp/53` on the
 * host 10.1.0.1. `state` is from h1 with floating-vip.yaml and `encryption: all`, in a cluster with h2 and h3, after
 * those of these commands that the release had:
 *
 *     dpr policy set ring --tolerance 0.2
 *     dpr ban 198.51.100.7 --for 30d --reason guessing
 *     dpr node weight tcp/80 5%
 *     dpr config apply      # tcp/80 with a deny list, tcp/443 and tcp/8000, with the checks that dpr init wrote
 *     dpr peers forget h3
 */
import { join } from 'node:path'

const FLOWS = ['load.source', 'load.fullAt']

/** `id` is the node's id. `stated` lists the keys that the release's `dpr init` wrote with another value than today's default. */
export const RELEASES = [
  { release: '0.1.0-1', id: '12D3KooWAKFwBpJWYAxp6Eav6nfrDg1rFxNHS8ok8RtsfpFj76v3', stated: FLOWS },
  { release: '0.1.0-2', id: '12D3KooWE2Eva2NBwvD7vqCDdBhSyJkSR2PqpYnue2oNeQo7tQMi', stated: FLOWS },
  {
    release: '0.1.0-3',
    id: '12D3KooWC4Hmw8Tomzdsd17TzZspSi1mrAYocyMYSkBjoubafCEL',
    stated: [...FLOWS, 'services.check'],
  },
  {
    release: '0.2.0',
    id: '12D3KooWMQz9jZFFEU3VkVNqWypoNynrKJAa78GQaDnH8DNfWWft',
    stated: ['privateAddress'],
    hasBans: true,
  },
  {
    release: '0.3.0',
    id: '12D3KooWJv5cEp78yUsZeTJr1b2iRVSY73XX29qdWRnFegYVasbo',
    stated: ['privateAddress'],
    hasBans: true,
  },
  {
    release: '0.4.0',
    id: '12D3KooWQkXQs826M4iq8LmeKYwQEhLiYrC7VvSfKz1pAdrMdai4',
    stated: ['privateAddress', 'datapath.flowTableEntries'],
    hasBans: true,
    hasDocument: true,
  },
]

/** The time at which the last of the files was written. */
export const WRITTEN_MS = 1_799_525_122_623

export const fileOf = (release: string, name: string): string => join(import.meta.dirname, release, name)
