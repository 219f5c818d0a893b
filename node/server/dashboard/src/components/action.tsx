// A button that asks for confirmation in a modal dialog and then changes the cluster.

import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api/client";
import { refreshAll } from "../api/poll";
import type { Operation } from "../api/stream";
import type { Failure } from "../api/types";
import { ErrorBox } from "./feedback";

interface ActionProps {
  name: string;
  label: string;
  /** The label of the dialog's submit button, if it differs. */
  confirmLabel?: string;
  title: string;
  destructive?: boolean;
  /** The work continues after the dialog closes, so a busy dialog offers no "Cancel". */
  continues?: boolean;
  /** The consequences, and any form fields. */
  children: ComponentChildren;
  /** The dialog closes afterwards, unless this returns something to show. */
  run: (form: FormData, operation: Operation) => Promise<VNode | undefined>;
}

/** The trimmed text of a form's field, unless it is empty. */
export function field(form: FormData, name: string): string | undefined {
  return String(form.get(name) ?? "").trim() || undefined;
}

export function Action(props: ActionProps) {
  // A dialog's `close` event is queued, and can arrive after the next one was opened.
  const [opened, setOpened] = useState(0);
  const [closed, setClosed] = useState(0);
  return (
    <>
      <button
        type="button"
        name={props.name}
        class={props.destructive ? "destructive" : undefined}
        onClick={() => setOpened(opened + 1)}
      >
        {props.label}
      </button>
      {opened > closed && <Dialog key={opened} {...props} onClose={() => setClosed(opened)} />}
    </>
  );
}

function Dialog(latest: ActionProps & { onClose: () => void }) {
  // The user confirms what the dialog said when it opened, whatever the page shows by then.
  const [props] = useState(latest);
  const dialog = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  const [isBusy, setBusy] = useState(false);
  const [failure, setFailure] = useState<Failure>();
  const [result, setResult] = useState<VNode>();
  const [progress, onProgress] = useState("");
  const [closed] = useState(() => new AbortController());
  useLayoutEffect(() => () => closed.abort(), [closed]);
  useLayoutEffect(() => dialog.current?.showModal(), []);

  async function submit(form: HTMLFormElement) {
    if (isBusy || result) return;
    setBusy(true);
    onProgress("Working…");
    setFailure(undefined);
    try {
      const shown = await props.run(new FormData(form), { signal: closed.signal, onProgress });
      if (shown) setResult(shown);
      else dialog.current?.close();
    } catch (error) {
      setFailure(ApiError.from(error).failure);
    } finally {
      setBusy(false);
      // A failed action may have changed something too.
      refreshAll();
    }
  }

  return (
    <dialog ref={dialog} aria-labelledby={titleId} onClose={props.onClose}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void submit(event.currentTarget);
        }}
      >
        <h2 id={titleId}>{props.title}</h2>
        {result ?? props.children}
        {failure && <ErrorBox failure={failure} />}
        <div class="actions">
          {isBusy && (
            <span class="muted" role="status">
              {progress}
            </span>
          )}
          <button type="button" name="cancel" onClick={() => dialog.current?.close()}>
            {result || (isBusy && props.continues) ? "Close" : "Cancel"}
          </button>
          {!result && (
            <button
              type="submit"
              class={props.destructive ? "primary destructive" : "primary"}
              aria-disabled={isBusy}
            >
              {props.confirmLabel ?? props.label}
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}
