/** Runs Debian's Chromium in a lab host's network namespace, so the browser has only that host's network access. */
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { chromium, type Browser } from 'playwright-core'
import type { Lab } from '../../lab/lab.ts'

export interface LabBrowser {
  browser: Browser
  close: () => Promise<void>
}

export async function openBrowser(lab: Lab, node: string): Promise<LabBrowser> {
  const directory = mkdtempSync(join(tmpdir(), 'dpr-browser-'))
  const program = join(directory, 'chromium')
  // Playwright starts a new session, which would lose this one's priority and starve beside the daemons.
  const keepPriority = `{ cut -d' ' -f3 /proc/${process.pid}/autogroup >/proc/$$/autogroup; } 2>/dev/null`
  writeFileSync(program, `#!/bin/sh\n${keepPriority}\nexec ip netns exec ${lab.namespace(node)} chromium "$@"\n`)
  chmodSync(program, 0o755)
  // Chromium has no sandbox as root; it opens only pages of ours.
  const browser = await chromium.launch({ executablePath: program, args: ['--no-sandbox'], timeout: 120_000 })
  return {
    browser,
    async close() {
      await browser.close()
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 })
    },
  }
}
