// Keeps the reply of a read request current.
//
// Listings run on the agent's event loop and compete with scheduling. So a hidden tab sends
// nothing, and a request that keeps the agent busy is repeated less often. A slow link does not count.

import { useEffect, useRef, useState } from "preact/hooks";
import { Store, useStore } from "../store";
import { ApiError, type RequestOptions, send } from "./client";

export const POLL_MS = 2000;
const BACKOFF_MAX_MS = 8000;
/** The pause after a request, as a multiple of the time that the agent has spent on it. */
const BACKOFF_FACTOR = 50;
const TIMEOUT_MS = 15_000;

export const visible = new Store(!document.hidden);
document.addEventListener("visibilitychange", () => visible.set(!document.hidden));

const revision = new Store(0);

/** When each of the page's frequent polls last got a reply. */
export const replyTimes = new Map<symbol, number>();

function agentMilliseconds(response: Response): number {
  return Number(/dur=([\d.]+)/.exec(response.headers.get("Server-Timing") ?? "")?.[1] ?? 0);
}

/** Reloads everything on the page now. */
export function refreshAll(): void {
  revision.set(revision.value + 1);
}

/** Reloads everything on the page when the value changes. */
export function useRefreshOn(value: string | number): void {
  const seen = useRef(value);
  useEffect(() => {
    if (seen.current !== value) refreshAll();
    seen.current = value;
  }, [value]);
}

/** Resolves after the delay, or as soon as the signal aborts. */
export function sleep(milliseconds: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, signal.aborted ? 0 : milliseconds);
    signal.addEventListener("abort", finish);
  });
}

export interface Resource<T> {
  /** The last reply. It is kept while later requests fail. */
  data?: T;
  loadedAt?: number;
  error?: ApiError;
}

type PollRequest = Pick<RequestOptions, "method" | "body"> & { timeoutMs?: number };

/** Polls `/v1${path}`. Without a path, loads nothing. `request` must be a stable object. */
export function usePoll<T>(
  path: string | undefined,
  intervalMs = POLL_MS,
  request?: PollRequest,
): Resource<T> {
  const [state, setState] = useState<Resource<T> & { path?: string }>({});
  const isVisible = useStore(visible);
  const currentRevision = useStore(revision);
  const current: Resource<T> = state.path === path ? state : {};
  const { loadedAt } = current;

  useEffect(() => {
    if (!loadedAt || intervalMs > POLL_MS) return;
    const key = Symbol();
    replyTimes.set(key, loadedAt);
    return () => void replyTimes.delete(key);
  }, [loadedAt, intervalMs]);

  // biome-ignore lint/correctness/useExhaustiveDependencies: a new revision restarts the loop
  useEffect(() => {
    if (!path || !isVisible) return;
    const controller = new AbortController();
    const { signal } = controller;
    void (async () => {
      // One slow reply is noise, so the pause follows the faster of the last two.
      let previousMs = 0;
      while (!signal.aborted) {
        const started = performance.now();
        let busyMs = 0;
        try {
          const timeout = AbortSignal.timeout(request?.timeoutMs ?? TIMEOUT_MS);
          const options = { ...request, signal: AbortSignal.any([signal, timeout]) };
          const response = await send(`/v1${path}`, options);
          const data: T = await response.json();
          busyMs = agentMilliseconds(response);
          if (!signal.aborted) setState({ path, data, loadedAt: Date.now() });
        } catch (cause) {
          if (signal.aborted) return;
          const error = ApiError.from(cause);
          setState((old) =>
            old.path === path && error.status !== 404 ? { ...old, error } : { path, error },
          );
        }
        const backoffMs = Math.min(Math.min(previousMs, busyMs) * BACKOFF_FACTOR, BACKOFF_MAX_MS);
        previousMs = busyMs;
        await sleep(Math.max(intervalMs - (performance.now() - started), backoffMs), signal);
      }
    })();
    return () => controller.abort();
  }, [path, intervalMs, request, isVisible, currentRevision]);

  return current;
}
