// Keeps the reply of a read request current.
//
// Listings run on the agent's event loop and compete with scheduling. So a hidden tab sends
// nothing, and a request that is slow to answer is repeated less often.

import { useEffect, useState } from "preact/hooks";
import { Store, useStore } from "../store";
import { ApiError, type RequestOptions, send } from "./client";

export const POLL_MS = 2000;
const BACKOFF_MAX_MS = 15_000;
/** The pause after a request, as a multiple of its duration. */
const BACKOFF_FACTOR = 100;
const TIMEOUT_MS = 15_000;

export const visible = new Store(!document.hidden);
document.addEventListener("visibilitychange", () => visible.set(!document.hidden));

const revision = new Store(0);

/** Reloads everything on the page now. */
export function refreshAll(): void {
  revision.set(revision.value + 1);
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
        let elapsedMs = 0;
        try {
          const timeout = AbortSignal.timeout(request?.timeoutMs ?? TIMEOUT_MS);
          const options = { ...request, signal: AbortSignal.any([signal, timeout]) };
          const data: T = await (await send(`/v1${path}`, options)).json();
          elapsedMs = performance.now() - started;
          if (!signal.aborted) setState({ path, data, loadedAt: Date.now() });
        } catch (cause) {
          if (signal.aborted) return;
          const error = ApiError.from(cause);
          setState((old) =>
            old.path === path && error.status !== 404 ? { ...old, error } : { path, error },
          );
        }
        const backoffMs = Math.min(previousMs, elapsedMs) * BACKOFF_FACTOR;
        previousMs = elapsedMs;
        await sleep(Math.max(intervalMs, Math.min(backoffMs, BACKOFF_MAX_MS)), signal);
      }
    })();
    return () => controller.abort();
  }, [path, intervalMs, request, isVisible, currentRevision]);

  return state.path === path ? state : {};
}
