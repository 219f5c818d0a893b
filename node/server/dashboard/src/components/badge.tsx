// A state as a coloured word.

export type Tone = "good" | "warn" | "bad" | "neutral";

const STATES: Record<Exclude<Tone, "neutral">, string[]> = {
  good: [
    "ready",
    "running",
    "succeeded",
    "healthy",
    "connected",
    "current",
    "direct",
    "primary",
    "in-sync",
    "complete",
    "done",
  ],
  warn: [
    ...["pending", "starting", "stopping", "restarting", "paused", "updating", "moving"],
    ...["suspect", "cordoned", "draining", "disconnected", "relayed", "not ready"],
    ...["syncing", "stale", "partial", "drill", "deploying", "applying", "waiting", "degraded"],
    ...["rebooting", "recovering"],
  ],
  bad: [
    "failed",
    "lost",
    "unhealthy",
    "dead",
    "unreachable",
    "diverged",
    "missing",
    "conflict",
    "down",
    "damaged",
    "halted",
  ],
};

export function toneOf(state: string): Tone {
  const tones = ["good", "warn", "bad"] as const;
  return tones.find((tone) => STATES[tone].includes(state)) ?? "neutral";
}

export function Badge({ state, tone = toneOf(state) }: { state: string; tone?: Tone }) {
  return (
    <span class={`badge ${tone}`} data-state={state}>
      {state}
    </span>
  );
}
