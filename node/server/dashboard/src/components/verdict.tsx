// Whether a project or a deployment survives the loss of a node.

import type { Verdict } from "../api/types";
import { withCode } from "./feedback";

interface VerdictProps {
  subject: string;
  verdict?: Verdict | null;
  /** A negative verdict is a warning only if the user asked for failover. */
  wantsFailover?: boolean;
}

export function VerdictLine({ subject, verdict, wantsFailover }: VerdictProps) {
  if (!verdict) return null;
  const negativeTone = wantsFailover && !verdict.pending ? "warn" : "neutral";
  return (
    <p class={`notice ${verdict.survives ? "good" : negativeTone}`} data-testid="verdict">
      {subject} {withCode(verdict.text)}
    </p>
  );
}
