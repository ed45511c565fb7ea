/** Maps the first segment of the route to a screen, and loads its code on demand. */
import { Compass, RefreshCw } from "lucide-preact";
import type { ComponentType } from "preact";
import { useEffect, useErrorBoundary, useState } from "preact/hooks";
import { errorMessage } from "../api/error";
import { sleep } from "../concurrency";
import { href, route } from "../router";
import { Home } from "../screens/home";
import { Links } from "../screens/links";
import { Objects } from "../screens/objects";
import { Button, Empty, Loading } from "../ui";

const CHUNK_RETRY_DELAY_MS = 500;

function lazy(load: () => Promise<{ default: ComponentType }>): ComponentType {
  let Loaded: ComponentType | undefined;
  return function LazyScreen() {
    const [settled, setSettled] = useState(false);
    useEffect(() => {
      // During a rolling update, a load balancer may pick a node that lacks this release's files.
      load()
        .catch(() => sleep(CHUNK_RETRY_DELAY_MS).then(load))
        .then((module) => (Loaded = module.default), console.warn)
        .finally(() => setSettled(true));
    }, []);
    if (Loaded) return <Loaded />;
    return settled ? (
      <ReloadPrompt reason="The server is unreachable or has been updated." />
    ) : (
      <Loading />
    );
  };
}

const SCREENS = new Map<string, ComponentType>([
  ["", Home],
  ["sign-in", Home],
  ["objects", Objects],
  ["transfers", lazy(() => import("../screens/transfers"))],
  ["links", Links],
  ["bucket", lazy(() => import("../screens/bucket"))],
  ["usage", lazy(() => import("../screens/usage"))],
  ["identity", lazy(() => import("../screens/identity"))],
  ["account", lazy(() => import("../screens/account"))],
  ["cluster", lazy(() => import("../screens/cluster"))],
  ["activity", lazy(() => import("../screens/activity"))],
  ["settings", lazy(() => import("../screens/settings"))],
]);

export function Screen({ name }: { name: string }) {
  const [error, reset] = useErrorBoundary((error) => reportError(error));
  useEffect(() => {
    if (error) reset();
  }, [route.value]);
  const Component = SCREENS.get(name) ?? NotFound;
  return error ? <ReloadPrompt reason={errorMessage(error)} /> : <Component />;
}

function ReloadPrompt({ reason }: { reason: string }) {
  return (
    <Empty
      icon={RefreshCw}
      title="This page could not be shown"
      action={<Button onClick={() => location.reload()}>Reload</Button>}
    >
      {reason}
    </Empty>
  );
}

function NotFound() {
  return (
    <Empty
      icon={Compass}
      title="Page not found"
      action={<Button href={href("")}>Go to buckets</Button>}
    />
  );
}
