// Links to jobs by name.

import { href } from "../router";

export function JobLinks({ names }: { names: string[] }) {
  if (names.length === 0) return <span class="muted">unused</span>;
  return (
    <span class="inline wrap">
      {names.map((name) =>
        // A user that is not a job is named `KIND NAME`.
        name.includes(" ") ? (
          <span key={name}>{name}</span>
        ) : (
          <a key={name} href={href(["jobs", name])}>
            {name}
          </a>
        ),
      )}
    </span>
  );
}
