// A button that asks for confirmation in a modal dialog and then changes the cluster.

import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api/client";
import { refreshAll } from "../api/poll";
import type { Problem } from "../api/types";
import { ErrorBox } from "./feedback";

interface ActionProps {
  name: string;
  label: string;
  title: string;
  destructive?: boolean;
  /** The consequences, and any form fields. */
  children: ComponentChildren;
  /** The dialog closes afterwards, unless this returns something to show. */
  run: (form: FormData) => Promise<VNode | undefined>;
}

export function Action(props: ActionProps) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button
        type="button"
        name={props.name}
        class={props.destructive ? "destructive" : undefined}
        onClick={() => setOpen(true)}
      >
        {props.label}
      </button>
      {isOpen && <Dialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function Dialog(props: ActionProps & { onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const [result, setResult] = useState<VNode>();
  useLayoutEffect(() => dialog.current?.showModal(), []);

  async function submit(form: HTMLFormElement) {
    if (isBusy || result) return;
    setBusy(true);
    setProblem(undefined);
    try {
      const shown = await props.run(new FormData(form));
      if (shown) setResult(shown);
      else dialog.current?.close();
      refreshAll();
    } catch (error) {
      setProblem(ApiError.from(error).problem);
    } finally {
      setBusy(false);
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
        {problem && <ErrorBox problem={problem} />}
        <div class="actions">
          <button type="button" name="cancel" onClick={() => dialog.current?.close()}>
            {result ? "Close" : "Cancel"}
          </button>
          {!result && (
            <button
              type="submit"
              class={props.destructive ? "primary destructive" : "primary"}
              aria-disabled={isBusy}
            >
              {props.label}
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}
