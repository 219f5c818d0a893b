// Errors, notices, and the loading and empty states.

import type { ComponentChildren } from "preact";
import type { Resource } from "../api/poll";
import type { Failure } from "../api/types";
import * as format from "../format";

/** The agent's messages put commands between backticks. */
export function withCode(text: string) {
  return text
    .split(/`([^`]+)`/)
    .map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));
}

export function ErrorBox({ failure }: { failure: Failure }) {
  return (
    <div class="notice bad" role="alert" data-code={failure.code}>
      <strong>Error: {withCode(failure.message)}</strong>
      {failure.why?.map((cause) => (
        <p key={cause} class="preserve">
          {cause}
        </p>
      ))}
      {failure.hint && <p>Hint: {withCode(failure.hint)}</p>}
    </div>
  );
}

export function Warning({ children }: { children: ComponentChildren }) {
  return <div class="notice warn">{children}</div>;
}

export function Warnings({ warnings = [] }: { warnings?: string[] }) {
  if (warnings.length === 0) return null;
  return (
    <div class="notice warn" data-testid="warnings">
      <strong>{format.count(warnings.length, "warning")}</strong>
      {warnings.map((warning, index) => (
        <p key={index}>{withCode(warning)}</p>
      ))}
    </div>
  );
}

export function Empty({ children }: { children: ComponentChildren }) {
  return <p class="empty">{children}</p>;
}

interface LoadedProps<T> {
  resource: Resource<T>;
  children: (data: T) => ComponentChildren;
}

/** Renders a resource once it has loaded. The shell reports a lost connection for all of them. */
export function Loaded<T>({ resource: { data, error }, children }: LoadedProps<T>) {
  const hasData = data !== undefined;
  return (
    <>
      {error && !(hasData && error.isOffline) && <ErrorBox failure={error.failure} />}
      {hasData && children(data)}
      {!hasData && !error && (
        <p class="empty" aria-busy="true">
          Loading…
        </p>
      )}
    </>
  );
}
