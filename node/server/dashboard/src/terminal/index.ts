// Connects xterm.js to a task's terminal WebSocket. This is the entry point of terminal.js.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "./constructed-style";

export type SessionState =
  | { name: "connecting" | "open" }
  | { name: "exited"; code: number }
  | { name: "failed"; reason: string };

interface SessionOptions {
  path: string;
  token: string;
  /** Ends the session and removes the terminal. */
  signal: AbortSignal;
  onState: (state: SessionState) => void;
}

function connect(terminal: Terminal, { path, token, signal, onState }: SessionOptions): void {
  const address = new URL(`${path}?rows=${terminal.rows}&columns=${terminal.cols}`, location.href);
  address.protocol = address.protocol.replace("http", "ws");
  // A browser cannot set headers on a WebSocket, so the token travels as a subprotocol.
  const socket = new WebSocket(address, ["starling.terminal", `bearer.${token}`]);
  socket.binaryType = "arraybuffer";
  signal.addEventListener("abort", () => socket.close());

  const send = (data: string | Uint8Array<ArrayBuffer>) => {
    if (socket.readyState === WebSocket.OPEN) socket.send(data);
  };
  const sendSize = () => send(JSON.stringify({ rows: terminal.rows, columns: terminal.cols }));
  const encoder = new TextEncoder();
  terminal.onData((text) => send(encoder.encode(text)));
  terminal.onBinary((text) => send(Uint8Array.from(text, (it) => it.charCodeAt(0))));
  terminal.onResize(sendSize);

  let end: SessionState = { name: "failed", reason: "cannot open a terminal in this task" };
  socket.onopen = () => {
    end = { name: "failed", reason: "the connection was lost" };
    sendSize();
    onState({ name: "open" });
  };
  socket.onmessage = ({ data }: MessageEvent<ArrayBuffer | string>) => {
    if (typeof data !== "string") return terminal.write(new Uint8Array(data));
    const reply: { exit_code: number } | { error: string } = JSON.parse(data);
    end =
      "error" in reply
        ? { name: "failed", reason: reply.error }
        : { name: "exited", code: reply.exit_code };
    socket.close();
  };
  socket.onclose = () => onState(end);
}

export function openTerminal(container: HTMLElement, options: SessionOptions): void {
  const { fontFamily, backgroundColor, color } = getComputedStyle(container);
  const terminal = new Terminal({
    fontFamily,
    fontSize: 13,
    minimumContrastRatio: 4.5,
    theme: { background: backgroundColor, foreground: color },
  });
  // The shell needs Tab, so Shift+Tab is the way out for keyboard users.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(container);
  fit.fit();
  terminal.focus();

  const observer = new ResizeObserver(() => fit.fit());
  observer.observe(container);
  options.signal.addEventListener("abort", () => {
    observer.disconnect();
    terminal.dispose();
  });
  connect(terminal, options);
}
