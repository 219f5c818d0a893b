// Logging in and out, and what the current role may do.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { replaceHash } from "../router";
import { ApiError, loginError, send, token } from "./client";
import type { Identity, Role } from "./types";

const ROLES: Role[] = ["viewer", "deployer", "admin"];

export const IdentityContext = createContext<Identity | undefined>(undefined);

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

export function logOut(): void {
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
