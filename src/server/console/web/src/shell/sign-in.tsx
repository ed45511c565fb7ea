import { useState } from "preact/hooks";
import { requestJson } from "../api/client";
import { href, route } from "../router";
import { config, sessionNotice, signIn } from "../session";
import { readStored, writeStored } from "../storage";
import {
  Button,
  ErrorNotice,
  Form,
  Logo,
  Notice,
  Select,
  TextField,
  useDocumentTitle,
} from "../ui";

/** The OIDC callback passes only a code, so that a crafted link cannot put text on this page. */
const OIDC_ERRORS = new Map([
  ["oidc-state", "The sign-in expired or was started in another browser. Try again."],
  ["oidc-refused", "The identity provider refused the sign-in. Check your account there."],
  ["oidc-unavailable", "The identity provider is unreachable. Try again, or use a password."],
  [
    "oidc-token",
    "The identity provider's token is invalid. Ask an administrator to check the OIDC settings.",
  ],
  ["oidc-no-policy", "No policy applies to your account. Ask an administrator for access."],
  [
    "oidc-too-large",
    "Your token is too large for a cookie. Ask an administrator to reduce its group claims.",
  ],
]);

const METHODS = [
  { value: "password", label: "Sarsen" },
  { value: "ldap", label: "LDAP" },
];

export function SignIn() {
  const { ldap = false, oidc = [] } = config.value ?? {};
  const [username, setUsername] = useState("");
  const [password, setPassword] = useState("");
  const [method, setMethod] = useState(readStored<string>("sign-in-method") ?? "password");
  const [oidcError, setOidcError] = useState<unknown>(
    OIDC_ERRORS.get(route.value.query.error ?? ""),
  );
  useDocumentTitle("Sign in");

  const submit = async () => {
    setOidcError(undefined);
    await signIn({ username, password, method: ldap ? method : "password" });
    if (ldap) writeStored("sign-in-method", method);
  };
  return (
    <main class="centered">
      <div class="sign-in stack">
        <div class="sign-in-title">
          <Logo size={52} />
          <h1>Sign in to Sarsen</h1>
          <p class="muted">{location.host}</p>
        </div>
        {sessionNotice.value && <Notice tone="info">{sessionNotice.value}</Notice>}
        {oidcError !== undefined && <ErrorNotice error={oidcError} />}
        <div class="card stack">
          {oidc.map(({ name, displayName }) => (
            <Button key={name} onClick={() => redirectToProvider(name).catch(setOidcError)}>
              Sign in with {displayName || name}
            </Button>
          ))}
          {oidc.length > 0 && <div class="sign-in-divider small muted">or</div>}
          <Form submitLabel="Sign in" onSubmit={submit}>
            {ldap && (
              <Select label="Account type" value={method} onChange={setMethod} options={METHODS} />
            )}
            <TextField
              label="User name"
              name="username"
              autoComplete="username"
              autoFocus
              required
              value={username}
              onChange={setUsername}
            />
            <TextField
              label="Password"
              name="password"
              type="password"
              autoComplete="current-password"
              required
              value={password}
              onChange={setPassword}
            />
          </Form>
        </div>
        {!isSecureContext && (
          <p class="sign-in-note small muted">This connection is not encrypted.</p>
        )}
      </div>
    </main>
  );
}

async function redirectToProvider(provider: string): Promise<void> {
  const { path, query } = route.value;
  const returnTo = path[0] === "sign-in" ? href("") : href(path.join("/"), query);
  const json = { provider, returnTo, pageUrl: location.href };
  location.assign((await requestJson<{ url: string }>("POST", "api/oidc", { json })).url);
}
