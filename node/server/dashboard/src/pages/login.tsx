// Asks for an API token.

import { loginError } from "../api/client";
import { logIn } from "../api/session";
import { ErrorBox } from "../components/feedback";
import { Logo, PageHeader } from "../components/layout";
import { useStore } from "../store";

export function LoginPage() {
  const failure = useStore(loginError);
  return (
    <main class="login">
      <form
        class="card"
        onSubmit={(event) => {
          event.preventDefault();
          logIn(String(new FormData(event.currentTarget).get("token")).trim());
        }}
      >
        <Logo />
        <PageHeader title="Log in" />
        {/* The agent's hint is for API clients. The text below the form replaces it. */}
        {failure && <ErrorBox failure={{ ...failure, hint: null }} />}
        <label>
          API token
          {/* A header cannot carry other characters. */}
          <input name="token" type="password" autocomplete="off" pattern="\s*[!-~]+\s*" required />
        </label>
        <button type="submit" class="primary">
          Log in
        </button>
        <p class="muted">
          Create a token with <code>starling token create --role viewer</code>, or run{" "}
          <code>starling ui</code> for a one-time login link.
        </p>
      </form>
    </main>
  );
}
