// Networks, the services on them, and the HTTP routes to those services.

import type { ComponentChildren } from "preact";
import { usePoll } from "../api/poll";
import type { Endpoint, HttpRoute, Network, Page, Service } from "../api/types";
import { Badge } from "../components/badge";
import { Empty, Loaded } from "../components/feedback";
import { JobLinks } from "../components/job-links";
import { PageHeader, Tabs } from "../components/layout";
import { Sliced } from "../components/paged";
import { Table } from "../components/table";
import * as format from "../format";
import { href, useRoute } from "../router";

/** The job's page lists the tasks beyond these. */
const ENDPOINTS_MAX = 20;

interface ListingProps<T> {
  path: string;
  children: (items: T[]) => ComponentChildren;
}

/** `starling ui --peer` can lead to an older agent, which lacks these API routes. */
function Listing<T>({ path, children }: ListingProps<T>) {
  const list = usePoll<Page<T>>(path);
  if (list.error?.status === 404) {
    return <Empty>This agent does not support networks. Upgrade it to see them.</Empty>;
  }
  return <Loaded resource={list}>{({ items }) => children(items)}</Loaded>;
}

function lines(texts: string[]) {
  return texts.map((text) => <div key={text}>{text}</div>);
}

function NetworkTable({ networks }: { networks: Network[] }) {
  return (
    <Table
      label="Networks"
      rows={networks}
      rowKey={format.qualifiedName}
      empty="No networks."
      columns={{
        Name: (network) => (
          <span class="inline">
            {format.qualifiedName(network)}
            {network.internal && <Badge state="internal" />}
          </span>
        ),
        Jobs: ({ namespace, jobs }) => (
          <JobLinks
            names={jobs.map((name) =>
              name.includes("/") ? name : format.qualifiedName({ namespace, name }),
            )}
          />
        ),
      }}
    />
  );
}

function ReadyCount({ endpoints }: { endpoints: Endpoint[] }) {
  const ready = endpoints.filter((it) => it.ready).length;
  const tone = ready === 0 ? "bad" : ready < endpoints.length ? "warn" : "good";
  const state = `${format.number(ready)} of ${format.number(endpoints.length)} ready`;
  return <Badge state={endpoints.length === 0 ? "none" : state} tone={tone} />;
}

function Endpoints({ endpoints }: { endpoints: Endpoint[] }) {
  if (endpoints.length === 0) return <ReadyCount endpoints={endpoints} />;
  const shown = endpoints.toSorted((a, b) => +a.ready - +b.ready).slice(0, ENDPOINTS_MAX);
  const hidden = endpoints.length - shown.length;
  return (
    <details>
      <summary>
        <ReadyCount endpoints={endpoints} />
      </summary>
      <ul>
        {shown.map(({ task, node, address, ready }) => (
          <li key={`${task}/${node}`} data-ready={String(ready)}>
            {task} on {node} <code>{address}</code> {!ready && <Badge state="not ready" />}
          </li>
        ))}
        {hidden > 0 && <li class="muted">{format.count(hidden, "more endpoint")}</li>}
      </ul>
    </details>
  );
}

function ServiceLink({ service }: { service: Service }) {
  const name = format.qualifiedName(service);
  return <a href={href(["jobs", name])}>{name}</a>;
}

function ServiceTable({ services }: { services: Service[] }) {
  return (
    <Table
      label="Services"
      rows={services}
      rowKey={format.qualifiedName}
      empty="No services."
      columns={{
        Name: (service) => <ServiceLink service={service} />,
        Aliases: ({ aliases }) => lines(aliases),
        Address: ({ address }) => <code>{address}</code>,
        Networks: ({ networks }) => lines(networks),
        "Published ports": ({ ports }) =>
          lines(ports.map((it) => `${it.published} → ${it.target}/${it.protocol}`)),
        Endpoints: ({ endpoints }) => <Endpoints endpoints={endpoints} />,
      }}
    />
  );
}

type RouteRow = HttpRoute & { service: Service };

function routesOf(services: Service[]): RouteRow[] {
  const address = ({ host, path }: HttpRoute) => `${host} ${path}`;
  return services
    .flatMap((service) => service.routes.map((route) => ({ ...route, service })))
    .sort((a, b) => address(a).localeCompare(address(b)));
}

function RouteTable({ routes }: { routes: RouteRow[] }) {
  return (
    <Table
      label="Routes"
      rows={routes}
      empty="No routes."
      columns={{
        Host: ({ host }) => host || <span class="muted">any</span>,
        Path: ({ path }) => <code>{path || "/"}</code>,
        Protocol: ({ tls }) => (tls ? "HTTPS" : "HTTP"),
        Certificate: (route) => route.tls,
        Service: ({ service }) => <ServiceLink service={service} />,
        Port: (route) => route.port,
        Endpoints: ({ service }) => <ReadyCount endpoints={service.endpoints} />,
      }}
    />
  );
}

const VIEWS = {
  Networks: () => (
    <Listing<Network> path="/networks">
      {(items) => <Sliced items={items}>{(rows) => <NetworkTable networks={rows} />}</Sliced>}
    </Listing>
  ),
  Services: () => (
    <Listing<Service> path="/services">
      {(items) => <Sliced items={items}>{(rows) => <ServiceTable services={rows} />}</Sliced>}
    </Listing>
  ),
  Routes: () => (
    <Listing<Service> path="/services">
      {(items) => <Sliced items={routesOf(items)}>{(rows) => <RouteTable routes={rows} />}</Sliced>}
    </Listing>
  ),
};

export function NetworksPage() {
  const requested = useRoute().query.get("view");
  const views = Object.entries(VIEWS);
  const View = views.find(([label]) => label.toLowerCase() === requested)?.[1] ?? VIEWS.Networks;
  const tabs = views.map(([label, view]) => ({
    label,
    href: href(["networks"], { view: label.toLowerCase() }),
    current: view === View,
  }));
  return (
    <>
      <PageHeader title="Networks" />
      <Tabs tabs={tabs} />
      <View />
    </>
  );
}
