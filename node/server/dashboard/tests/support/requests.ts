// Requests that do not go through the dashboard's own code.

import type { Page } from "@playwright/test";

export const bearer = (token: string) => ({ Authorization: `Bearer ${token}` });

/** Whether a script in the page can open the terminal of `web.1`. */
export function opensTerminal(page: Page, origin: string, token: string): Promise<boolean> {
  const url = `${origin.replace("http", "ws")}/v1/tasks/web.1/terminal?rows=24&columns=80`;
  return page.evaluate(
    ({ url, token }) =>
      new Promise<boolean>((resolve) => {
        const socket = new WebSocket(url, ["starling.terminal", `bearer.${token}`]);
        socket.onclose = () => resolve(false);
        socket.onopen = () => {
          resolve(true);
          socket.close();
        };
      }),
    { url, token },
  );
}
