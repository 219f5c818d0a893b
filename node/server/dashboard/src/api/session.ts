// Logging in and out, and what the current role may do.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { replaceHash } from "../router";
import { ApiError, loginError, send, token } from "./client";
import type { Resource } from "./poll";
import type { Identity, Role, Status } from "./types";

const ROLES: Role[] = ["viewer", "deployer", "admin"];

export const IdentityContext = createContext<Identity | undefined>(undefined);

/** The shell polls the status for all pages. */
export const StatusContext = createContext<Resource<Status>>({});

/** Only decides which controls are shown. The agent enforces the role. */
export function useHasRole(role: Role): boolean {
  const identity = useContext(IdentityContext);
  if (!identity || (role === "admin" && identity.namespace)) return false;
  return ROLES.indexOf(identity.role) >= ROLES.indexOf(role);
}

/** The namespace to which the caller is confined, if any. */
export function useNamespace(): string | undefined {
  return useContext(IdentityContext)?.namespace ?? undefined;
}

export function logIn(secret: string): void {
  loginError.set(undefined);
  token.set(secret);
}

type TabMessage = { kind: "request" } | { kind: "login" | "logout"; secret: string };

/** Only pages of this origin can join it. */
const tabs = new BroadcastChannel("starling.session");
const post = (message: TabMessage) => tabs.postMessage(message);
/** Only a tab that has just opened takes another tab's login. */
let awaitsLogin = false;
token.subscribe(() => {
  awaitsLogin = false;
});

tabs.onmessage = ({ data: message }: MessageEvent<TabMessage>) => {
  if (message.kind === "request" && token.value) post({ kind: "login", secret: token.value });
  if (message.kind === "login" && awaitsLogin) logIn(message.secret);
  if (message.kind === "logout" && message.secret === token.value) token.set(null);
};

/** Lets a link that is opened in a new tab share the login of the other tabs. */
export function requestLogin(): void {
  awaitsLogin = !token.value;
  if (awaitsLogin) post({ kind: "request" });
}

/** Ends the login in all tabs that share it. */
export function logOut(): void {
  if (token.value) post({ kind: "logout", secret: token.value });
  token.set(null);
}

/** Exchanges the code of a `starling ui` link for a token, and removes it from the address. */
export async function redeemLoginLink(): Promise<void> {
  const code = /^#code=(.+)/.exec(location.hash)?.[1];
  if (!code) return;
  replaceHash("#/");
  try {
    const response = await send("/ui/session", { method: "POST", body: { code }, anonymous: true });
    logIn((await response.json()).token);
  } catch (error) {
    loginError.set(ApiError.from(error).failure);
  }
}
