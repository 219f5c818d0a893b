// Building blocks of a page.

import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import * as format from "../format";

interface PageHeaderProps {
  title: string;
  badges?: ComponentChildren;
  /** The page's actions. */
  children?: ComponentChildren;
}

export function PageHeader({ title, badges, children }: PageHeaderProps) {
  useEffect(() => {
    document.title = `${title} · Starling`;
  }, [title]);
  return (
    <div class="page-header">
      <h1>{title}</h1>
      {badges}
      <div class="actions">{children}</div>
    </div>
  );
}

/** Terms and their values. Empty values are left out. */
export function Facts({ facts }: { facts: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(facts)
        .filter(([, value]) => value)
        .map(([term, value]) => (
          <div key={term}>
            <dt>{term}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

export function Labels({ labels = {} }: { labels?: Record<string, string> }) {
  const entries = Object.entries(labels);
  if (entries.length === 0) return null;
  return (
    <details>
      <summary>{format.count(entries.length, "label")}</summary>
      <ul class="labels" aria-label="Labels">
        {entries.map(([name, value]) => (
          <li key={name}>{value ? `${name}=${value}` : name}</li>
        ))}
      </ul>
    </details>
  );
}

interface TabsProps {
  tabs: { label: string; href: string; current: boolean }[];
}

export function Tabs({ tabs }: TabsProps) {
  return (
    <nav class="tabs" aria-label="Sections">
      {tabs.map(({ label, href, current }) => (
        <a key={label} href={href} aria-current={current ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}

export function Logo() {
  return (
    <span class="logo">
      <svg viewBox="0 0 24 24" aria-hidden="true">
        <path d="M1 7l10 4 3-7 4 1 5 2-5 1-2 8-12 5 5-7z" />
      </svg>
      Starling
    </span>
  );
}
