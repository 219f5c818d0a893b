// The images on all reachable nodes.

import { usePoll } from "../api/poll";
import type { Image, NodeReason } from "../api/types";
import { Badge } from "../components/badge";
import { Loaded, Warning } from "../components/feedback";
import { PageHeader } from "../components/layout";
import { Sliced } from "../components/paged";
import { Table } from "../components/table";
import * as format from "../format";

/** Each request asks every member. */
const IMAGES_POLL_MS = 15_000;

export function ImagesPage() {
  const images = usePoll<{ items: Image[]; unheard: NodeReason[] }>("/images", IMAGES_POLL_MS);
  return (
    <>
      <PageHeader title="Images" />
      <Loaded resource={images}>
        {({ items, unheard }) => (
          <>
            {unheard.length > 0 && (
              <Warning>
                The images on {unheard.map(([node]) => node).join(", ")} are not listed.
              </Warning>
            )}
            <Sliced items={items}>
              {(rows) => (
                <Table
                  label="Images"
                  rows={rows}
                  empty="No images."
                  columns={{
                    Name: ({ names }) =>
                      names.length === 0 ? "untagged" : names.map((it) => <div key={it}>{it}</div>),
                    State: ({ nodes }) =>
                      nodes.some((it) => it.in_use) ? (
                        <Badge state="in use" tone="good" />
                      ) : (
                        <Badge state="unused" />
                      ),
                    ID: ({ id }) => <code>{id.replace("sha256:", "").slice(0, 12)}</code>,
                    Size: (image) => format.bytes(image.bytes),
                    Platform: (image) => image.platform,
                    Nodes: ({ nodes }) => (
                      <div class="wrap">{nodes.map((it) => it.name).join(", ")}</div>
                    ),
                  }}
                />
              )}
            </Sliced>
          </>
        )}
      </Loaded>
    </>
  );
}
