// Sends requests with the bearer token, and turns every failure into an `ApiError`.

import { Store } from "../store";
import type { Failure } from "./types";

const TOKEN_KEY = "starling.token";

/** Kept in sessionStorage, so it survives a reload and ends with the last tab that has it. */
export const token = new Store(sessionStorage.getItem(TOKEN_KEY));
token.subscribe((value) =>
  value === null ? sessionStorage.removeItem(TOKEN_KEY) : sessionStorage.setItem(TOKEN_KEY, value),
);

/** Why the last login failed or ended. */
export const loginError = new Store<Failure | undefined>(undefined);

export class ApiError extends Error {
  /** `status` is 0 if no response arrived. */
  constructor(
    readonly status: number,
    readonly failure: Failure,
  ) {
    super(failure.message);
  }

  /** `starling ui` answers 502 while its agent is down. */
  get isOffline(): boolean {
    return this.status === 0 || this.status === 502;
  }

  static from(error: unknown): ApiError {
    if (error instanceof ApiError) return error;
    const why = [error instanceof Error ? error.message : String(error)];
    return new ApiError(0, { code: "unreachable", message: "cannot reach the agent", why });
  }
}

/** Invalid form input that the dashboard rejects without a request. */
export class InputError extends ApiError {
  constructor(message: string, why: string) {
    super(400, { code: "bad_input", message, why: [why] });
  }
}

export interface RequestOptions {
  method?: "GET" | "POST" | "DELETE";
  body?: unknown;
  /** Sends no token. */
  anonymous?: boolean;
  signal?: AbortSignal;
}

export async function send(path: string, options: RequestOptions = {}): Promise<Response> {
  const { method, body, signal } = options;
  const bearer = options.anonymous ? null : token.value;
  const headers = new Headers();
  if (bearer) headers.set("Authorization", `Bearer ${bearer}`);
  if (body !== undefined) headers.set("Content-Type", "application/json");
  const init = { method, headers, signal, body: JSON.stringify(body), cache: "no-store" } as const;
  const response = await fetch(path, init);
  // A late reply to an earlier login must neither reach the current one, nor end it.
  if (bearer && bearer !== token.value) throw new Error("the login has ended");
  if (response.ok) return response;

  const reply: { error?: Failure } | null = await response.json().catch(() => null);
  const failure = reply?.error ?? { code: "http", message: `HTTP status ${response.status}` };
  if (response.status === 401 && bearer && bearer === token.value) {
    loginError.set(failure);
    token.set(null);
  }
  throw new ApiError(response.status, failure);
}

export async function get<T>(path: string, signal?: AbortSignal): Promise<T> {
  return (await send(`/v1${path}`, { signal })).json();
}

export async function post<T>(path: string, body?: unknown): Promise<T> {
  return (await send(`/v1${path}`, { method: "POST", body })).json();
}

export async function remove<T>(path: string): Promise<T> {
  return (await send(`/v1${path}`, { method: "DELETE" })).json();
}
