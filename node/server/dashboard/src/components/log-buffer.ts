// Assembles chunks of task output into a bounded list of text lines.

import type { Collector } from "../api/stream";
import type { LogItem } from "../api/types";

export const LINES_MAX = 2000;
const LINE_LENGTH_MAX = 4000;
const STDERR = 2;

// biome-ignore lint/suspicious/noControlCharactersInRegex: matches terminal escape sequences
const CONTROL_SEQUENCES = /\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f]/g;

export interface LogLine {
  id: number;
  time: number;
  task: string;
  kind: "stdout" | "stderr" | "notice";
  text: string;
}

/** One stream of one task. A chunk can end within a character or within a line. */
interface Source {
  decoder: TextDecoder;
  unfinished?: LogLine;
}

export class LogBuffer implements Collector<LogLine[]> {
  #lines: LogLine[] = [];
  #sources = new Map<string, Source>();
  #nextId = 0;

  add(json: string): void {
    const item: LogItem = JSON.parse(json);
    if (item.type === "notice") this.#append(Date.now(), "", "notice").text = item.message;
    if (item.type === "output") this.#addOutput(item);
    if (this.#lines.length > 2 * LINES_MAX) this.#trim();
  }

  snapshot(): LogLine[] {
    this.#trim();
    return this.#lines.map((line) => ({ ...line, text: line.text.replace(CONTROL_SEQUENCES, "") }));
  }

  #addOutput({ task, stream, at_ns, data }: Extract<LogItem, { type: "output" }>): void {
    const key = `${task}/${stream}`;
    const source = this.#sources.get(key) ?? { decoder: new TextDecoder() };
    this.#sources.set(key, source);
    const bytes = Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
    const text = source.decoder.decode(bytes, { stream: true });
    for (const part of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      const line =
        source.unfinished ??
        this.#append(at_ns / 1e6, task, stream === STDERR ? "stderr" : "stdout");
      line.text += part.replace("\n", "");
      if (line.text.length > LINE_LENGTH_MAX) line.text = `${line.text.slice(0, LINE_LENGTH_MAX)}…`;
      source.unfinished = part.endsWith("\n") ? undefined : line;
    }
  }

  #append(time: number, task: string, kind: LogLine["kind"]): LogLine {
    const line = { id: this.#nextId++, time, task, kind, text: "" };
    this.#lines.push(line);
    return line;
  }

  /** The agent replays one task after another, so the oldest lines are not always the first. */
  #trim(): void {
    this.#lines = this.#lines.sort((a, b) => a.time - b.time).slice(-LINES_MAX);
  }
}
