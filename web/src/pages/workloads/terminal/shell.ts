/** A terminal that is connected to a shell in a container. */

import '@xterm/xterm/css/xterm.css';
import { FitAddon } from '@xterm/addon-fit';
import { Terminal } from '@xterm/xterm';
import { decodeFrame, inputFrame, resizeFrame, shellQuery, SUBPROTOCOLS, type Ending } from './protocol';

/**
 * Most output that may wait to be drawn, in bytes. A browser cannot slow a WebSocket down, so more ends the session.
 */
const MAX_PENDING_BYTES = 32 * 1024 * 1024;
const SCROLLBACK_LINES = 5000;
/**
 * Largest count in a control sequence that xterm runs as a loop. One with a count of two billion would hang the page.
 */
const MAX_REPEAT = 1000;
const FONT = "'JetBrains Mono Variable', ui-monospace, monospace";

function createTerminal(element: HTMLElement): Terminal {
  const terminal = new Terminal({
    fontFamily: FONT,
    fontSize: 13,
    cursorBlink: true,
    scrollback: SCROLLBACK_LINES,
    minimumContrastRatio: 4.5,
    theme: { background: '#0e1014', foreground: '#e4e7ec', selectionBackground: '#3f6ae480' },
  });

  // Hyperlinks (OSC 8) hide their target behind any text, so they are ignored.
  terminal.parser.registerOscHandler(8, () => true);
  for (const final of 'bILMSTZ') terminal.parser.registerCsiHandler({ final }, ([count]) => Number(count) > MAX_REPEAT);
  // Shift+Tab is left to the browser, so that the keyboard can leave the terminal.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === 'Tab' && event.shiftKey));

  terminal.open(element);
  // Escape belongs to the shell, and must not close the drawer.
  terminal.textarea?.setAttribute('data-mantine-stop-propagation', 'true');
  return terminal;
}

export interface ShellEvents {
  onOpen: () => void;
  /** Called once. Without `ending`, the connection closed before the server said why. */
  onEnd: (ending: Ending | undefined, wasOpen: boolean) => void;
}

/** Shows a terminal in `element` with a shell in `container`. `path` is the pod's `exec`. The result ends it. */
export function openShell(element: HTMLElement, path: string, container: string, events: ShellEvents): () => void {
  const terminal = createTerminal(element);
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  const resize = () => element.clientWidth > 0 && fit.fit();
  const observer = new ResizeObserver(resize);
  observer.observe(element);
  resize();

  const query = shellQuery(container, terminal.cols, terminal.rows);
  const socket = new WebSocket(`wss://${location.host}${path}?${query}`, SUBPROTOCOLS);
  socket.binaryType = 'arraybuffer';
  const send = (frame: Uint8Array<ArrayBuffer>) => socket.readyState === WebSocket.OPEN && socket.send(frame);
  terminal.onData((data) => send(inputFrame(data)));
  terminal.onResize(({ cols, rows }) => send(resizeFrame(cols, rows)));

  let wasOpen = false;
  let pending = 0;
  const disconnect = () => {
    socket.onopen = socket.onmessage = socket.onclose = null;
    socket.close();
  };
  const end = (ending?: Ending) => {
    disconnect();
    terminal.options.disableStdin = true;
    terminal.write('\u001b[?25l');
    events.onEnd(ending, wasOpen);
  };

  socket.onopen = () => {
    wasOpen = true;
    send(resizeFrame(terminal.cols, terminal.rows));
    terminal.focus();
    events.onOpen();
  };
  socket.onmessage = ({ data }) => {
    const message = decodeFrame(data);
    if (!message) return;
    if ('ending' in message) return end(message.ending);

    const { length } = message.output;
    pending += length;
    if (pending > MAX_PENDING_BYTES) {
      return end({ ok: false, message: 'The shell wrote more than this page can show.' });
    }
    terminal.write(message.output, () => (pending -= length));
  };
  socket.onclose = () => end();

  return () => {
    disconnect();
    observer.disconnect();
    terminal.dispose();
  };
}
