import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { APIRequestContext } from "@playwright/test";
import { service } from "./support/cluster";
import { expect, test } from "./support/fixtures";
import { bearer, opensTerminal } from "./support/requests";

const MARKUP = "<img src=x onerror=alert(1)><b id=injected>";
const FOREIGN = "other.example";

async function redeem(request: APIRequestContext, link: string, headers = {}) {
  const [origin, code] = link.split("/#code=");
  return request.post(`${origin}/ui/session`, { data: { code }, headers });
}

test("markup in names, labels, logs and errors stays text", async ({
  dashboard,
  page,
  cluster,
}) => {
  const label = [`note=${MARKUP}`, `com.docker.compose.project=${MARKUP}`];
  await cluster.run("web", service(1, `echo '${MARKUP}'`, { label }));
  await cluster.n1.api("/nodes/n1", { labels: { note: MARKUP } });
  // The agent refuses such node and job names. A faulty peer could still report them.
  await page.route(/\/v1\/(nodes|tasks)\?/, async (route) => {
    const body = await (await route.fetch()).text();
    await route.fulfill({ body: body.replace(/"(n2|web\.1)"/g, JSON.stringify(MARKUP)) });
  });
  // A project's texts quote the user's file, and its programs' errors.
  const verdict = { survives: false, pending: false, text: `uses ${MARKUP}; \`${MARKUP}\`` };
  const status = { health: "down", reason: MARKUP, links: [] };
  const project = { name: MARKUP, namespace: "default", revision: 1, copies: 2, verdict, status };
  await page.route("**/v1/projects/marked/status", (route) => route.fulfill({ json: project }));
  await dashboard.open();

  const missing = `/jobs/${encodeURIComponent(MARKUP)}`;
  const expectText = async (scope = "main") => {
    await expect(page.locator(scope)).toContainText(MARKUP);
    await expect(page.locator("img, #injected")).toHaveCount(0);
  };
  for (const path of ["/", "/nodes/n1", "/jobs", "/jobs/web", "/jobs/web/specification", missing]) {
    await dashboard.go(path);
    await expectText();
  }
  await dashboard.go("/projects/marked");
  await expectText("[data-testid=verdict].warn code");
  await expectText("[data-testid=progress]");
  await dashboard.go("/jobs/web/logs");
  await expectText("[role=log]");
  await page.getByRole("searchbox").fill("<img");
  await expect(page.locator("mark")).toHaveText("<img");
  await expectText("[role=log]");

  await page.unrouteAll({ behavior: "ignoreErrors" });
  await cluster.n1.api("/nodes/n1", { labels: { note: null } });
});

test("the content security policy blocks injected code", async ({
  dashboard,
  page,
  request,
  cluster,
  pageErrors,
}) => {
  await dashboard.open();
  for (const url of [page.url(), await cluster.n1.httpsOrigin()]) {
    const headers = (await request.get(url)).headers();
    for (const directive of ["default-src", "frame-ancestors", "base-uri", "form-action"]) {
      expect(headers["content-security-policy"]).toContain(`${directive} 'none'`);
    }
    expect(headers["content-security-policy"]).not.toMatch(/unsafe|\*/);
  }

  await page.evaluate(() => {
    const script = Object.assign(document.createElement("script"), {
      text: "document.body.remove()",
    });
    document.head.append(script);
    document.head.insertAdjacentHTML("beforeend", "<style>body { display: none }</style>");
  });
  await expect.poll(() => pageErrors.length).toBe(2);
  await expect(dashboard.identity).toBeVisible();
  pageErrors.length = 0;
});

test("requests need a token and the right Origin and Host", async ({ request, cluster }) => {
  const link = await cluster.n1.loginLink();
  const proxy = new URL(link).origin;
  // A refused attempt does not use up the code.
  expect((await redeem(request, link, { Origin: `http://${FOREIGN}` })).status()).toBe(403);
  expect((await redeem(request, link, { Host: FOREIGN })).status()).toBe(403);
  expect((await redeem(request, `${proxy}/#code=wrong`)).status()).toBe(401);
  const session: string = (await (await redeem(request, link)).json()).token;
  expect((await redeem(request, link)).status()).toBe(401);

  const listeners = [
    [proxy, session],
    [await cluster.n1.httpsOrigin(), await cluster.n1.createToken("admin")],
  ] as const;
  for (const [origin, token] of listeners) {
    const status = async (headers: Record<string, string>) =>
      (await request.get(`${origin}/v1/nodes`, { headers })).status();
    expect(await status({})).toBe(401);
    expect(await status(bearer("wrong"))).toBe(401);
    expect(await status({ ...bearer(token), Origin: origin })).toBe(200);
    for (const foreign of [`http://${FOREIGN}`, "null", "http://127.0.0.1:1"]) {
      expect(await status({ ...bearer(token), Origin: foreign }), foreign).toBe(403);
    }
  }
  const rebound = { ...bearer(session), Host: FOREIGN, Origin: `http://${FOREIGN}` };
  expect((await request.get(`${proxy}/v1/nodes`, { headers: rebound })).status()).toBe(403);
});

test("another site cannot act for a logged-in user", async ({ dashboard, page, cluster }) => {
  await cluster.run("web", service(1));
  await dashboard.open();
  const { origin } = new URL(page.url());
  const token = await page.evaluate(() => sessionStorage.getItem("starling.token") ?? "");
  expect(await opensTerminal(page, origin, token)).toBe(true);

  const stop = `${origin}/v1/jobs/web/stop`;
  const html = `<form method="post" action="${stop}"><button>Send</button></form>`;
  const site = createServer((_, response) =>
    response.setHeader("Content-Type", "text/html").end(html),
  );
  await once(site.listen(0, "127.0.0.1"), "listening");
  try {
    await page.goto(`http://127.0.0.1:${(site.address() as AddressInfo).port}`);
    // The Origin check holds even for a site that knows the token.
    expect(await opensTerminal(page, origin, token)).toBe(false);
    const call = page.evaluate(({ stop, headers }) => fetch(stop, { method: "POST", headers }), {
      stop,
      headers: bearer(token),
    });
    await expect(call).rejects.toThrow();
    const [response] = await Promise.all([
      page.waitForResponse(stop),
      // The page must not be closed while it is still navigating.
      page.waitForURL(stop),
      page.getByRole("button").click(),
    ]);
    expect(response.status()).toBe(403);
  } finally {
    site.close().closeAllConnections();
  }
  expect((await cluster.job("web")).state).toBe("running");
});
