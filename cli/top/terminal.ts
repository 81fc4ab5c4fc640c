/**
 * Terminal handling of `dpr top`: draws on the alternate screen with ink and reads keys. Restores the terminal on every
 * kind of exit.
 */
import { constants } from 'node:os'
import { styleText } from 'node:util'
import { render, Text, useApp, useInput, type Key as InkKey } from 'ink'
import { createElement, useEffect, type ReactNode } from 'react'
import { escapeInvisible } from '../../node/base/text.ts'
import type { PressedKey } from './keys.ts'
import { lettersOf, type ScreenLine, type Span, type Style } from './lines.ts'

export interface Terminal {
  draw(lines: readonly ScreenLine[]): void
  /** Resolves with the exit code once the terminal is restored. Rejects with any uncaught error. */
  closed: Promise<number>
  close(): void
}

export interface Handlers {
  key: (key: PressedKey) => void
  /** Called when a redraw is needed: after a resize, or after resuming from suspension. */
  resized: (columns: number, rows: number) => void
}

const STYLES: Readonly<Record<Style, Parameters<typeof styleText>[0]>> = {
  good: 'green',
  warning: 'yellow',
  bad: 'red',
  quiet: 'dim',
  strong: 'bold',
  chosen: 'inverse',
}

/** Maximum frame rate, high enough for smooth scrolling. */
const FPS_MAX = 20
/** Wait after sending SIGTSTP, long enough for the kernel to stop the process. */
const STOPPED_MS = 50
const SIGNALS = ['SIGTERM', 'SIGINT', 'SIGHUP'] as const

/** Returns the terminal size, or 80x24 if the terminal does not report one. */
export function terminalSize(): { columns: number; rows: number } {
  return { columns: process.stdout.columns || 80, rows: process.stdout.rows || 24 }
}

export function openTerminal({ key, resized }: Handlers): Terminal {
  const { stdout, stdin } = process
  let lines: readonly ScreenLine[] = []
  let suspend: (() => Promise<{ resume: () => Promise<void> }>) | undefined
  let isStopped = false

  /** Handles Ctrl-Z: returns the terminal to the shell until `fg`. */
  const pause = async (stop: boolean): Promise<void> => {
    if (isStopped || suspend === undefined) return
    isStopped = true
    const { resume } = await suspend()
    if (stop) {
      process.kill(0, 'SIGTSTP')
      // The process stops during this wait, so the code below runs only after it is resumed.
      await new Promise((resolve) => setTimeout(resolve, STOPPED_MS))
    }
    await resume()
    isStopped = false
    onResize()
  }

  function Screen({ children }: { children: ReactNode }): ReactNode {
    const { suspendTerminal } = useApp()
    useEffect(() => {
      suspend = () => suspendTerminal()
    }, [suspendTerminal])
    useInput((text, pressed) => {
      if (pressed.ctrl && text === 'c') app.unmount()
      else if (pressed.ctrl && text === 'z') void pause(true)
      else for (const one of keysOf(text, pressed)) key(one)
    })
    return children
  }
  const screen = (): ReactNode =>
    createElement(
      Screen,
      null,
      lines.map((line, at) => createElement(Text, { key: at, wrap: 'truncate' }, line.map(painted).join('') || ' ')),
    )
  const app = render(screen(), {
    alternateScreen: true,
    incrementalRendering: true,
    interactive: true,
    exitOnCtrlC: false,
    patchConsole: false,
    maxFps: FPS_MAX,
  })

  const onResize = (): void => {
    const { columns, rows } = terminalSize()
    resized(columns, rows)
  }
  /**
   * Handles SIGCONT by reinitializing the screen, because the shell changes the terminal modes while another process
   * has this process stopped.
   */
  const onContinue = (): void => void pause(false)
  const onGone = (): void => app.unmount()
  /** 0 after a normal exit, or 128 + the signal number. */
  let exitCode = 0
  const onSignal = (name: NodeJS.Signals): void => {
    exitCode = 128 + constants.signals[name]
    app.unmount()
  }
  /** Leaves the alternate screen before the error is printed, so that the message stays visible. */
  const onError = (error: Error): void => app.unmount(error)
  stdout.on('resize', onResize)
  stdout.on('error', onGone)
  stdin.on('end', onGone)
  process.on('SIGCONT', onContinue)
  process.on('uncaughtException', onError)
  for (const name of SIGNALS) process.on(name, onSignal)
  return {
    draw(next) {
      lines = next
      app.rerender(screen())
    },
    close: () => app.unmount(),
    closed: app.waitUntilExit().then(() => exitCode),
  }
}

function painted({ text, style }: Span): string {
  return style === undefined ? text : styleText(STYLES[style], text, { stream: process.stdout })
}

/** Converts input to key presses. Pasted or quickly typed text arrives as one chunk. */
function keysOf(text: string, pressed: InkKey): PressedKey[] {
  if (pressed.upArrow) return [{ key: 'up' }]
  if (pressed.downArrow) return [{ key: 'down' }]
  if (pressed.pageUp) return [{ key: 'pageup' }]
  if (pressed.pageDown) return [{ key: 'pagedown' }]
  if (pressed.home) return [{ key: 'home' }]
  if (pressed.end) return [{ key: 'end' }]
  if (pressed.return) return [{ key: 'enter' }]
  if (pressed.rightArrow) return [{ key: 'enter' }]
  if (pressed.escape || pressed.leftArrow) return [{ key: 'back' }]
  if (pressed.backspace || pressed.delete) return [{ key: 'erase' }]
  if (pressed.ctrl || pressed.meta || pressed.tab) return []
  return lettersOf(text).flatMap((letter): PressedKey[] => {
    if (letter === '\r' || letter === '\n' || letter === '\r\n') return [{ key: 'enter' }]
    if (letter === '\u007F' || letter === '\b') return [{ key: 'erase' }]
    return escapeInvisible(letter) === letter ? [{ text: letter }] : []
  })
}
