// The sign-in page: with a name and a password, with OAuth 2, or both. Whoever it is, the broker is asked who that is.

import { useEffect, useState } from 'preact/hooks';
import { ApiError, get } from '../lib/api';
import { type AuthSettings, beginSignIn, failure, isFinishing, type ResourceServer } from '../lib/oauth';
import { basic, signedOutBecause, signIn } from '../lib/session';
import { Failed, TextField } from '../ui/parts';

const RETRY_MS = 2_000;

/** How people may sign in, which is asked until the broker says it; and why it has not. */
function useAuthSettings(): [AuthSettings | undefined, Error | undefined] {
  const [settings, setSettings] = useState<AuthSettings>();
  const [error, setError] = useState<Error>();
  useEffect(() => {
    const ask = () => get<AuthSettings>('auth', { tried: 'Asking how to sign in' }).then(setSettings, setError);
    const timer = setTimeout(ask, error ? RETRY_MS : 0);
    return () => clearTimeout(timer);
  }, [error]);
  return [settings, settings ? undefined : error];
}

export function SignIn() {
  const [settings, error] = useAuthSettings();
  const servers = settings?.oauth_enabled ? Object.values(settings.oauth_resource_servers ?? {}) : [];
  const hasPassword = settings && !(servers.length > 0 && settings.oauth_disable_basic_auth);
  return (
    <main class="sign-in">
      <div>
        <Brand />
        <h1>Sign in to the broker</h1>
        {signedOutBecause.value && <p class="muted">{signedOutBecause.value}</p>}
        {error && <Failed error={error} />}
        {servers.length > 0 && <Providers servers={servers} />}
        {servers.length > 0 && hasPassword && <p class="muted">Or with a password:</p>}
        {hasPassword && <PasswordForm isAlone={servers.length === 0} />}
      </div>
    </main>
  );
}

/** A button for each resource server. */
function Providers({ servers }: { servers: ResourceServer[] }) {
  const [isLeaving, setLeaving] = useState(false);
  const begin = async (server: ResourceServer) => {
    setLeaving(true);
    failure.value = undefined;
    try {
      await beginSignIn(server);
    } catch (error) {
      failure.value = error as Error;
      setLeaving(false);
    }
  };
  // A page that the browser has kept comes back as it was left.
  useEffect(() => {
    const stay = () => setLeaving(false);
    addEventListener('pageshow', stay);
    return () => removeEventListener('pageshow', stay);
  }, []);
  const isBusy = isLeaving || isFinishing.value;
  return (
    <>
      {failure.value && !isBusy && <Failed error={failure.value} />}
      {servers.map((server, index) => (
        <button
          key={server.id}
          type="button"
          class={`wide ${index === 0 ? 'primary' : ''}`}
          disabled={isBusy}
          title={server.oauth_provider_url}
          onClick={() => begin(server)}
        >
          {isFinishing.value ? 'Signing in…' : nameOf(server, servers.length)}
        </button>
      ))}
    </>
  );
}

const nameOf = (server: ResourceServer, count: number) =>
  server.label || count > 1 ? `Sign in with ${server.label ?? server.id}` : 'Sign in with OAuth 2';

function PasswordForm({ isAlone }: { isAlone: boolean }) {
  const [name, setName] = useState('');
  const [password, setPassword] = useState('');
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const submit = async (event: Event) => {
    event.preventDefault();
    setBusy(true);
    const login = { name, tags: [], authorization: basic(name, password) };
    try {
      const who = await get<{ name: string; tags: string[] }>('whoami', { as: login, tried: 'Signing in' });
      signIn({ ...login, name: who.name, tags: who.tags });
    } catch (error) {
      setError(explained(error as Error, name));
    } finally {
      setBusy(false);
    }
  };
  return (
    <form onSubmit={submit}>
      <TextField label="User" value={name} onInput={setName} autocomplete="username" required autofocus={isAlone} />
      <TextField
        label="Password"
        value={password}
        onInput={setPassword}
        type="password"
        autocomplete="current-password"
        required
      />
      {error && <Failed error={error} />}
      <button type="submit" class={`wide ${isAlone ? 'primary' : ''}`} disabled={isBusy}>
        {isBusy ? 'Asking the broker…' : 'Sign in'}
      </button>
      {isAlone && (
        <p class="hint">
          A new broker has the user <code>guest</code> with the password <code>guest</code>, for this machine alone.
        </p>
      )}
    </form>
  );
}

function explained(error: Error, name: string): Error {
  if (!(error instanceof ApiError) || error.status !== 401) return error;
  if (/not management/i.test(error.message)) {
    const command = `warren ctl set_user_tags ${name} management`;
    return new Error(
      `The password is right, but ${name} has none of the tags that open this page. On the broker's machine: ${command}`,
    );
  }
  if (/localhost/i.test(error.message)) return new Error(`${name} may sign in from the broker's own machine only.`);
  return new Error('The broker does not know this user with this password.');
}

export const Brand = () => (
  <span class="brand">
    <svg viewBox="0 0 24 24" aria-hidden="true">
      <path d="M2 20a10 10 0 0 1 20 0M6.500 20a5.500 5.500 0 0 1 11 0M11 20a1 1 0 0 1 2 0" />
    </svg>
    Warren
  </span>
);
