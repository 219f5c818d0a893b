// The frame around every page: navigation, identity and the state of the connection.

import { useEffect, useRef } from "preact/hooks";
import { type Resource, refreshAll, usePoll } from "./api/poll";
import { IdentityContext, logOut, StatusContext, useHasRole } from "./api/session";
import type { Identity, Status } from "./api/types";
import { Loaded, Warning } from "./components/feedback";
import { Freshness, isStale } from "./components/freshness";
import { Logo } from "./components/layout";
import { Toast } from "./components/toast";
import { deleteDrafts, hasDrafts } from "./drafts";
import * as format from "./format";
import { CurrentPage } from "./pages";
import { PartitionNotice } from "./pages/overview/health";
import { href, useRoute } from "./router";
import { useStore } from "./store";

const IDENTITY_POLL_MS = 60_000;

const SECTIONS = [
  "Jobs",
  "Maintenance",
  "Frameworks",
  "Networks",
  "Volumes",
  "Backups",
  "Images",
  "Secrets",
  "Conflicts",
  "Events",
];
/** These cover the whole cluster, so the agent refuses them to a namespaced token. */
const CLUSTER_SECTIONS = ["Maintenance", "Backups", "Images", "Conflicts", "Events"];

function Navigation({ identity }: { identity?: Identity }) {
  const [section = "nodes"] = useRoute().path;
  const labels = SECTIONS.filter((it) => !(identity?.namespace && CLUSTER_SECTIONS.includes(it)));
  if (useHasRole("deployer")) labels.push("Deploy");
  return (
    <nav aria-label="Main">
      <a
        href={href([])}
        aria-current={["nodes", "projects"].includes(section) ? "page" : undefined}
      >
        Overview
      </a>
      {labels.map((label) => {
        const name = label.toLowerCase();
        return (
          <a key={name} href={href([name])} aria-current={section === name ? "page" : undefined}>
            {label}
          </a>
        );
      })}
    </nav>
  );
}

function OfflineNotice({ status }: { status: Resource<Status> }) {
  return (
    <div class="notice bad" role="alert" data-testid="offline">
      <strong>Cannot reach the agent. Reconnecting…</strong>
      {status.loadedAt && <p>This page was last updated at {format.clock(status.loadedAt)}.</p>}
    </div>
  );
}

function logOutAndForget(identity?: Identity): void {
  if (hasDrafts(identity) && !confirm("Logging out deletes your drafts from this browser.")) return;
  deleteDrafts(identity);
  logOut();
}

export function Shell() {
  const identity = usePoll<Identity>("/whoami", IDENTITY_POLL_MS);
  const status = usePoll<Status>("/status");
  const main = useRef<HTMLElement>(null);

  const isOffline = status.error?.isOffline ?? false;
  const isOld = useStore(isStale);
  useEffect(() => (isOffline ? refreshAll : undefined), [isOffline]);

  // Moves the focus as a page load would. The tabs of one page keep it.
  const page = useRoute().path.slice(0, 2).join("/");
  const previousPage = useRef(page);
  useEffect(() => {
    if (previousPage.current === page) return;
    previousPage.current = page;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [page]);

  return (
    <IdentityContext.Provider value={identity.data}>
      <div class="shell">
        <header class="sidebar">
          <button type="button" class="skip" onClick={() => main.current?.focus()}>
            Skip to content
          </button>
          <Logo />
          <Navigation identity={identity.data} />
          <div class="account">
            {identity.data && (
              <p data-testid="identity" title={identity.data.name}>
                <span>{identity.data.name}</span>
                <span class="muted">
                  {identity.data.role}
                  {identity.data.namespace && ` in ${identity.data.namespace}`}
                  {status.data && ` on ${status.data.name}`}
                </span>
              </p>
            )}
            <button type="button" name="logout" onClick={() => logOutAndForget(identity.data)}>
              Log out
            </button>
          </div>
        </header>
        <main ref={main} tabIndex={-1} class={isOffline || isOld ? "stale" : undefined}>
          <Freshness />
          {isOffline && <OfflineNotice status={status} />}
          {!isOffline && isOld && (
            <Warning>
              <strong data-testid="stale">
                This page is out of date, because the agent is slow to answer.
              </strong>
            </Warning>
          )}
          {!isOffline && status.data && <PartitionNotice status={status.data} />}
          {(identity.data || !isOffline) && (
            <StatusContext.Provider value={status}>
              <Loaded resource={identity}>{() => <CurrentPage key={page} />}</Loaded>
            </StatusContext.Provider>
          )}
          <Toast />
        </main>
      </div>
    </IdentityContext.Provider>
  );
}
