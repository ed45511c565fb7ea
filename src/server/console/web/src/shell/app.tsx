import { useLayoutEffect, useRef } from "preact/hooks";
import { serverWarning } from "../api/client";
import { visible } from "../format";
import { manualUrl } from "../manual";
import { href, route } from "../router";
import { SharedPage } from "../screens/links/shared";
import { identify, isSuspended, loadSession, may, nodeRemoval, session } from "../session";
import { setUploadOwner } from "../transfers/queue";
import { TransferBar } from "../transfers/transfer-bar";
import { Async, Button, DialogHost, Notice, ToastHost, useQuery } from "../ui";
import { usePaletteShortcut } from "./palette";
import { Screen } from "./screen";
import { Sidebar } from "./sidebar";
import { SignIn } from "./sign-in";
import "./shell.css";

const SESSION_REFRESH_MS = 30_000;

export function App() {
  const { path, query } = route.value;
  return (
    <>
      {path[0] === "shared" && query.token ? <SharedPage token={query.token} /> : <SessionGate />}
      <DialogHost />
      {isSuspended.value && <SignInCover />}
      <ToastHost />
    </>
  );
}

/** Shows the console or the sign-in page. A failed refresh leaves the current one in place. */
function SessionGate() {
  const query = useQuery(loadSession, [], { refreshMs: session.value && SESSION_REFRESH_MS });
  // A removed node loses its peers before it exits, and would report them all as offline.
  if (nodeRemoval.value) return <RemovedNode {...nodeRemoval.value} />;
  if (!query.loadedAt)
    return (
      <main class="centered">
        <Async query={query}>{() => null}</Async>
      </main>
    );
  return session.value ? (
    <Console key={identify(session.value)} user={session.value.user} />
  ) : (
    <SignIn />
  );
}

function reveal(element: HTMLElement | null): void {
  element?.scrollIntoView({ block: "nearest" });
}

/** Hides the view and its dialogs until the user has signed in again. */
function SignInCover() {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const [cover, title] = [ref.current!, document.title];
    // A request that ends later can open a dialog, and some browsers let Escape close the cover.
    const observer = new MutationObserver(() => {
      cover.close();
      cover.showModal();
      observer.takeRecords();
    });
    cover.showModal();
    observer.observe(document.body, { subtree: true, attributeFilter: ["open"] });
    return () => {
      observer.disconnect();
      cover.close();
      document.title = title;
    };
  }, []);
  return (
    <dialog ref={ref} class="sign-in-cover" aria-label="Sign in" closedby="none">
      <SignIn />
    </dialog>
  );
}

function RemovedNode({ node, others }: { node: string; others: string[] }) {
  return (
    <main class="centered">
      <div class="stack">
        <h1>This node was removed</h1>
        <p>
          {node} has left the cluster. Open the console of another node: {others.join(", ")}.
        </p>
        <p class="muted">Behind a load balancer, reload this page.</p>
      </div>
    </main>
  );
}

function Console({ user }: { user: string }) {
  const [name = ""] = route.value.path;
  usePaletteShortcut();
  useLayoutEffect(() => setUploadOwner(user), [user]);
  return (
    <div class="shell">
      <Sidebar />
      <div class="shell-content">
        {session.value?.hasQuorum === false && (
          <Notice
            tone="danger"
            actions={
              may("admin:ServerInfo") && <Button href={href("cluster/nodes")}>Show nodes</Button>
            }
          >
            This node cannot reach a Raft quorum. Data may be out of date, and changes fail until
            enough nodes are back.{" "}
            {may("admin:ServerInfo") ? (
              <>
                Start the offline nodes. If they are lost,{" "}
                <a href={manualUrl("recover/cluster-state.md#lost-quorum")} target="_blank">
                  recover the quorum
                </a>
                .
              </>
            ) : (
              "Tell an administrator."
            )}
          </Notice>
        )}
        {serverWarning.value && (
          <div role="alert" ref={reveal}>
            <Notice
              tone="warning"
              title="Saved with a warning"
              actions={<Button onClick={() => (serverWarning.value = "")}>Hide warning</Button>}
            >
              {visible(serverWarning.value)}
            </Notice>
          </div>
        )}
        <main key={name} tabIndex={-1}>
          <Screen name={name} />
        </main>
        <TransferBar showLink={name !== "transfers"} />
      </div>
    </div>
  );
}
