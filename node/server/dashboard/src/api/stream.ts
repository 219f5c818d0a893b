// Follows a line-based response, such as logs or events, and reconnects when it breaks.
//
// A hidden tab closes its streams, because browsers allow only six HTTP/1.1 connections per host.

import { useEffect, useState } from "preact/hooks";
import { useStore } from "../store";
import { ApiError, send } from "./client";
import { POLL_MS, type Resource, sleep, visible } from "./poll";
import type { Failure } from "./types";

const RENDER_INTERVAL_MS = 150;

/** Collects the lines of one connection. A reconnect starts a new one, as the agent replays. */
export interface Collector<T> {
  add(line: string): void;
  snapshot(): T;
}

export async function* readLines(response: Response): AsyncGenerator<string[]> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (partial + value).split("\n");
    partial = lines.pop() ?? "";
    yield lines.filter(Boolean);
  }
}

export interface Operation {
  signal: AbortSignal;
  onProgress: (text: string) => void;
}

/** Posts a long operation, and never repeats it. Its last line is the result or an error. */
export async function runOperation<T>(
  path: string,
  body: unknown,
  { signal, onProgress }: Operation,
): Promise<T> {
  const response = await send(`/v1${path}`, { method: "POST", body, signal });
  for await (const lines of readLines(response)) {
    for (const line of lines) {
      const event: { progress?: string; done?: T; error?: Failure } = JSON.parse(line);
      if (event.error) throw new ApiError(response.status, event.error);
      if (event.done) return event.done;
      if (event.progress) onProgress(event.progress);
    }
  }
  throw new Error("the connection closed before the agent reported a result");
}

export interface Streamed<T> extends Resource<T> {
  /** Whether a finite stream has ended. */
  isComplete?: boolean;
}

/**
 * Follows `/v1${path}`. A finite stream is not reopened after it ends cleanly.
 * `createCollector` must be a stable function.
 */
export function useStream<T>(
  path: string,
  createCollector: () => Collector<T>,
  lifetime: "finite" | "endless",
): Streamed<T> {
  const [state, setState] = useState<Streamed<T>>({});
  const isVisible = useStore(visible);

  useEffect(() => {
    if (!isVisible) return;
    const controller = new AbortController();
    const { signal } = controller;

    async function follow(): Promise<void> {
      const response = await send(`/v1${path}`, { signal });
      const collector = createCollector();
      let timer: number | undefined;
      const render = () => {
        clearTimeout(timer);
        timer = undefined;
        if (!signal.aborted) setState({ data: collector.snapshot() });
      };
      try {
        timer = window.setTimeout(render, RENDER_INTERVAL_MS);
        for await (const lines of readLines(response)) {
          for (const line of lines) collector.add(line);
          timer ??= window.setTimeout(render, RENDER_INTERVAL_MS);
        }
      } finally {
        render();
      }
    }

    void (async () => {
      while (!signal.aborted) {
        try {
          await follow();
          if (lifetime === "finite") return setState((old) => ({ ...old, isComplete: true }));
        } catch (cause) {
          if (signal.aborted) return;
          const error = ApiError.from(cause);
          setState((old) => ({ ...old, error }));
          if (error.status === 403 || error.status === 422) return;
        }
        await sleep(POLL_MS, signal);
      }
    })();
    return () => controller.abort();
  }, [path, createCollector, lifetime, isVisible]);

  return state;
}
