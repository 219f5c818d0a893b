// Keeps unsent forms in the browser, through reloads, closed tabs and expired logins.
//
// A draft may have passwords, so it belongs to one name, role and namespace, and logging out deletes it.

import { useContext, useEffect, useState } from "preact/hooks";
import { IdentityContext } from "./api/session";
import type { Identity } from "./api/types";

function prefixOf(identity?: Identity): string {
  // A renewed token has the same name, but another id.
  const name = identity?.name.replace(/^token:[^:]+/, "token");
  return `starling.draft.${JSON.stringify([name, identity?.role, identity?.namespace])}.`;
}

function keysOf(identity?: Identity): string[] {
  return Object.keys(localStorage).filter((key) => key.startsWith(prefixOf(identity)));
}

export function hasDrafts(identity?: Identity): boolean {
  return keysOf(identity).length > 0;
}

export function deleteDrafts(identity?: Identity): void {
  for (const key of keysOf(identity)) localStorage.removeItem(key);
}

/** All drafts of this login, by name. */
export function useDrafts<T>(): [name: string, draft: T][] {
  const identity = useContext(IdentityContext);
  return keysOf(identity).map((key) => [
    key.slice(prefixOf(identity).length),
    JSON.parse(localStorage.getItem(key) ?? "{}"),
  ]);
}

export interface DraftState<T> {
  /** Undefined until the user changes something. */
  draft?: T;
  /** False if the browser's storage is full. */
  isSaved: boolean;
  /** Without a value, it discards the draft. */
  setDraft: (draft?: T) => void;
}

/** Tabs that show the same draft follow each other, so neither overwrites the other's text. */
export function useDraft<T>(name: string): DraftState<T> {
  const key = prefixOf(useContext(IdentityContext)) + name;
  const read = (): { draft?: T; isSaved: boolean } => ({
    draft: JSON.parse(localStorage.getItem(key) ?? "null") ?? undefined,
    isSaved: true,
  });
  const [state, setState] = useState(read);
  useEffect(() => {
    const follow = (event: StorageEvent) => event.key === key && setState(read());
    addEventListener("storage", follow);
    return () => removeEventListener("storage", follow);
  });

  function setDraft(draft?: T): void {
    try {
      if (draft === undefined) localStorage.removeItem(key);
      else localStorage.setItem(key, JSON.stringify(draft));
      setState({ draft, isSaved: true });
    } catch {
      setState({ draft, isSaved: false });
    }
  }
  return { ...state, setDraft };
}
