// Hash routing: `#/jobs/ID/logs?task=main.1`. The server only ever sees `/`.

import { Store, useStore } from "./store";

export type Query = Record<string, string | number | boolean | undefined>;

export interface Route {
  path: string[];
  query: URLSearchParams;
}

const hash = new Store(location.hash);
addEventListener("hashchange", () => hash.set(location.hash));

/** Joins and escapes path segments and a query. Empty query values are left out. */
export function url(path: string[], query: Query = {}): string {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value) parameters.set(name, String(value));
  }
  const suffix = parameters.toString();
  return `/${path.map(encodeURIComponent).join("/")}${suffix && `?${suffix}`}`;
}

export function href(path: string[], query?: Query): string {
  return `#${url(path, query)}`;
}

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function parse(text: string): Route {
  const [path = "", ...query] = text.slice(1).split("?");
  return {
    path: path.split("/").filter(Boolean).map(decode),
    query: new URLSearchParams(query.join("?")),
  };
}

export function useRoute(): Route {
  return parse(useStore(hash));
}

/** Changes the current address without adding a history entry. */
export function replaceHash(target: string): void {
  history.replaceState(null, "", target);
  hash.set(location.hash);
}

export function updateQuery(changes: Query): void {
  const { path, query } = parse(location.hash);
  replaceHash(href(path, { ...Object.fromEntries(query), ...changes }));
}
