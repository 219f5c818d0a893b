// Shows a long list one page at a time. The offset is part of the address.

import type { ComponentChildren } from "preact";
import { usePoll } from "../api/poll";
import type { Page } from "../api/types";
import * as format from "../format";
import { type Query, updateQuery, url, useRoute } from "../router";
import { Empty, Loaded } from "./feedback";

const PAGE_SIZE = 50;

function useOffset(): number {
  const offset = Number(useRoute().query.get("offset"));
  return Number.isSafeInteger(offset) && offset > 0 ? offset : 0;
}

function Pager({ shown, hasNext }: { shown: number; hasNext: boolean }) {
  const offset = useOffset();
  if (offset === 0 && !hasNext) return null;
  // A disabled button would lose the keyboard focus.
  const button = (name: string, label: string, enabled: boolean, target: number) => (
    <button
      type="button"
      name={name}
      aria-disabled={!enabled}
      onClick={() => enabled && updateQuery({ offset: Math.max(0, target) })}
    >
      {label}
    </button>
  );
  return (
    <nav class="pager" aria-label="Pages">
      <span class="muted">
        {shown > 0 && `${format.number(offset + 1)} to ${format.number(offset + shown)}`}
      </span>
      {button("previous", "Previous", offset > 0, offset - PAGE_SIZE)}
      {button("next", "Next", hasNext, offset + PAGE_SIZE)}
    </nav>
  );
}

type Render<T> = (items: T[]) => ComponentChildren;

function renderPage<T>(items: T[], offset: number, render: Render<T>) {
  return items.length === 0 && offset > 0 ? <Empty>The list has ended.</Empty> : render(items);
}

interface PagedProps<T> {
  path: string[];
  query?: Query;
  children: Render<T>;
}

/** For routes that take `limit` and `offset`. */
export function Paged<T>({ path, query, children }: PagedProps<T>) {
  const offset = useOffset();
  const page = usePoll<Page<T>>(url(path, { ...query, limit: PAGE_SIZE, offset }));
  return (
    <>
      <Loaded resource={page}>{({ items }) => renderPage(items, offset, children)}</Loaded>
      <Pager shown={page.data?.items.length ?? 0} hasNext={page.data?.next_offset !== undefined} />
    </>
  );
}

/** For lists that arrive whole. */
export function Sliced<T>({ items, children }: { items: T[]; children: Render<T> }) {
  const offset = useOffset();
  const shown = items.slice(offset, offset + PAGE_SIZE);
  return (
    <>
      {renderPage(shown, offset, children)}
      <Pager shown={shown.length} hasNext={offset + PAGE_SIZE < items.length} />
    </>
  );
}
