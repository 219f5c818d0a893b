// A shell in a task. The emulator is large, so it is a separate bundle that loads on first use.

import { useEffect, useRef, useState } from "preact/hooks";
import { token } from "../../api/client";
import type { Job } from "../../api/types";
import { Empty, Loaded } from "../../components/feedback";
import { slotName } from "../../components/task-table";
import { url } from "../../router";
import type * as Emulator from "../../terminal";
import { TaskPicker, useSelectedTask, useTaskChoices } from "./task-picker";

const SCRIPT = "/ui/terminal.js";
const STYLESHEET = "/ui/terminal.css";

async function loadEmulator(): Promise<typeof Emulator> {
  if (!document.querySelector(`link[href="${STYLESHEET}"]`)) {
    const link = Object.assign(document.createElement("link"), {
      rel: "stylesheet",
      href: STYLESHEET,
    });
    await new Promise((resolve, reject) => {
      link.onload = resolve;
      link.onerror = (error) => {
        link.remove();
        reject(error);
      };
      document.head.append(link);
    });
  }
  return import(SCRIPT);
}

function describe(state: Emulator.SessionState): string {
  switch (state.name) {
    case "connecting":
      return "Connecting…";
    case "open":
      return "Connected. Press Shift+Tab to leave the terminal.";
    case "exited":
      return `The shell exited with code ${state.code}.`;
    case "failed":
      return `Error: ${state.reason}`;
  }
}

function Session({ task }: { task: string }) {
  const container = useRef<HTMLDivElement>(null);
  const [state, setState] = useState<Emulator.SessionState>({ name: "connecting" });
  useEffect(() => {
    const controller = new AbortController();
    loadEmulator().then(
      ({ openTerminal }) => {
        if (!container.current || controller.signal.aborted) return;
        openTerminal(container.current, {
          path: `/v1${url(["tasks", task, "terminal"])}`,
          token: token.value ?? "",
          signal: controller.signal,
          onState: setState,
        });
      },
      () => setState({ name: "failed", reason: "cannot load the terminal; reload the page" }),
    );
    return () => controller.abort();
  }, [task]);
  return (
    <>
      <p
        class={state.name === "failed" ? "notice bad" : "muted"}
        role="status"
        data-testid="terminal-state"
        data-state={state.name}
      >
        {describe(state)}
      </p>
      <div class="terminal-frame">
        <div ref={container} />
      </div>
    </>
  );
}

export function TerminalTab({ job }: { job: Job }) {
  const choices = useTaskChoices(job, "active");
  const running = choices.data?.items.filter((task) => task.state === "running") ?? [];
  const selected = useSelectedTask() || (running[0] ? slotName(running[0]) : "");
  // Only a click starts a shell. A link from another site must not.
  const [session, setSession] = useState<{ slot: string; number: number }>();
  return (
    <Loaded resource={choices}>
      {() => (
        <>
          {selected && (
            <div class="toolbar">
              <TaskPicker tasks={running} selected={selected} />
              <button
                type="button"
                name="connect"
                class="primary"
                onClick={() => setSession({ slot: selected, number: (session?.number ?? 0) + 1 })}
              >
                {session ? "Open a new shell" : "Open a shell"}
              </button>
              {session && session.slot !== selected && (
                <span class="muted">The shell below is in {session.slot}.</span>
              )}
            </div>
          )}
          {session ? (
            <Session key={session.number} task={`${job.id}.${session.slot}`} />
          ) : (
            <Empty>
              {selected ? "The shell runs inside the selected task." : "No task is running."}
            </Empty>
          )}
        </>
      )}
    </Loaded>
  );
}
