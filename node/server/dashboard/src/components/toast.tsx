// Reports the result of an action. It lives in the shell, so it outlasts the action's button.

import { useEffect, useState } from "preact/hooks";
import type { Accepted } from "../api/types";
import { Store, useStore } from "../store";

const SHOWN_MS = 6000;

const toast = new Store<{ message: string; warnings: string[] } | undefined>(undefined);

export function warningsOf({ durable, notices = [], warnings = [] }: Accepted): string[] {
  const atRisk = "no other node has stored this change yet; it is lost if this node fails";
  return [...(durable === "not-replicated" ? [atRisk] : []), ...warnings, ...notices];
}

/** A toast with warnings stays until it is dismissed. */
export function notify(message: string, warnings: string[] = []): void {
  toast.set({ message, warnings });
}

export function Toast() {
  // Each login mounts it anew, and must not see what the previous one was told.
  useState(() => toast.set(undefined));
  const current = useStore(toast);
  useEffect(() => {
    if (!current || current.warnings.length > 0) return;
    const timer = setTimeout(() => toast.set(undefined), SHOWN_MS);
    return () => clearTimeout(timer);
  }, [current]);
  return (
    <div role="status">
      {current && (
        <div class={`toast notice ${current.warnings.length > 0 ? "warn" : "neutral"}`}>
          <div>
            <strong>{current.message}</strong>
            {current.warnings.map((warning) => (
              <p key={warning}>{warning}</p>
            ))}
          </div>
          <button type="button" onClick={() => toast.set(undefined)}>
            Dismiss
          </button>
        </div>
      )}
    </div>
  );
}
