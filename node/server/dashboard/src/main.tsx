// The entry point: shows the login page or the dashboard.

import { render } from "preact";
import { token } from "./api/client";
import { redeemLoginLink, requestLogin } from "./api/session";
import { LoginPage } from "./pages/login";
import { Shell } from "./shell";
import { useStore } from "./store";

function App() {
  const secret = useStore(token);
  return secret ? <Shell key={secret} /> : <LoginPage />;
}

addEventListener("hashchange", redeemLoginLink);
await redeemLoginLink();
requestLogin();
render(<App />, document.getElementById("app") ?? document.body);
