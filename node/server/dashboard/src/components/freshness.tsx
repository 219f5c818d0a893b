// Shows the age of the page's data, and marks the page once that is too old to trust.

import { useEffect, useState } from "preact/hooks";
import { replyTimes } from "../api/poll";
import * as format from "../format";
import { Store } from "../store";

/** Above the longest pause between two polls. */
const STALE_AFTER_MS = 12_000;

export const isStale = new Store(false);

export function Freshness() {
  const [age, setAge] = useState(0);
  useEffect(() => {
    const measure = () => {
      const now = Date.now();
      const oldest = now - Math.min(now, ...replyTimes.values());
      setAge(oldest);
      isStale.set(oldest > STALE_AFTER_MS);
    };
    const timer = setInterval(measure, 500);
    return () => clearInterval(timer);
  }, []);
  return (
    <p class="freshness muted" data-testid="age" data-seconds={Math.floor(age / 1000)}>
      Updated {format.duration(age)} ago
    </p>
  );
}
