/** Runs moto (https://github.com/getmoto/moto), an emulator of the AWS APIs, on loopback. */
import { spawn } from 'node:child_process'
import { createInterface } from 'node:readline'
import { MOTO } from '../../conda-programs.ts'

export async function startMoto(): Promise<{ endpoint: string; close: () => Promise<void> }> {
  const command = ['--pdeathsig', 'KILL', MOTO.fetch(), '-H', '127.0.0.1', '-p', '0']
  const moto = spawn('setpriv', command, { stdio: ['ignore', 'ignore', 'pipe'] })
  const closed = new Promise((resolve) => moto.once('close', resolve))
  const endpoint = await new Promise<string>((resolve, reject) => {
    let last = ''
    createInterface(moto.stderr).on('line', (line) => {
      last = line
      const url = /Running on (http:\/\/[\d.:]+)/u.exec(line)?.[1]
      if (url !== undefined) resolve(url)
    })
    moto.once('error', reject).once('close', () => reject(new Error(`moto has exited: ${last}`)))
  })
  return {
    endpoint,
    async close() {
      moto.kill('SIGKILL')
      await closed
    },
  }
}
