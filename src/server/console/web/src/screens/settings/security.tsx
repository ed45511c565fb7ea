import { useState } from "preact/hooks";
import type { VNode } from "preact";
import { admin } from "../../api/client";
import { ALIAS, command } from "../../format";
import { may, session } from "../../session";
import { Async, Button, Checkbox, Facts, Notice, Status, openDialog, useQuery } from "../../ui";
import { ChangePasswordDialog } from "../account/password";
import { Panel, capitalize } from "../common/layout";
import { PasswordDialog } from "../common/secrets";
import { RotateSecretDialog, SecretFacts } from "./cluster-secret";

export function Security() {
  const ca = useQuery(() => admin("GET", "node-ca/status"), [], { refreshMs: 3000 });
  const secret = useQuery(() => admin("GET", "secret/status"), [], { refreshMs: 3000 });
  const isConfigured = secret.data?.nodes.some((node) => node.isConfigured) ?? false;
  return (
    <>
      <Panel
        title="Root password"
        description="Changes on all nodes without a restart, and ends root's sessions."
      >
        <RootButton label="Change root password" dialog={<ChangePasswordDialog />} />
      </Panel>
      <Panel
        title="Cluster secret"
        hidden={!may("admin:ServerInfo")}
        description="Encrypts credentials and backups. Rotate it after a leak, or after a node has left your control."
      >
        <Async query={secret}>{(status) => <SecretFacts status={status} />}</Async>
        <RootButton
          label="Rotate cluster secret"
          dialog={<RotateSecretDialog isConfigured={isConfigured} />}
        />
      </Panel>
      <Panel
        title="Node CA"
        hidden={!may("admin:ServerInfo")}
        description="The internal certificate authority with which nodes authenticate each other. Rotating it does not affect clients."
      >
        <Async query={ca}>
          {({ generation, phase }) => (
            <Facts
              items={[
                ["Certificate", `Generation ${generation}`],
                [
                  "Rotation",
                  <Status tone={phase === "complete" ? "ok" : "info"}>{capitalize(phase)}</Status>,
                ],
              ]}
            />
          )}
        </Async>
        <RootButton label="Rotate node CA" dialog={<RotateCaDialog />} />
      </Panel>
    </>
  );
}

function RootButton({ label, dialog }: { label: string; dialog: VNode }) {
  const isRoot = session.value?.provider === "root";
  return (
    <div class="row">
      <Button disabled={!isRoot} onClick={() => openDialog(dialog)}>
        {label}
      </Button>
      {!isRoot && <span class="muted">Sign in as root to do this.</span>}
    </div>
  );
}

function RotateCaDialog() {
  const [revoke, setRevoke] = useState(false);
  return (
    <PasswordDialog
      title="Rotate node CA"
      submitLabel="Rotate"
      success="Rotation started"
      command={command(
        "admin",
        "node-ca",
        "rotate",
        ALIAS,
        ...(revoke ? ["--revoke-sessions"] : []),
      )}
      onSubmit={(headers) =>
        admin("POST", "node-ca/rotate", { headers, query: { revokeSessions: String(revoke) } })
      }
    >
      <Notice tone="warning" title="After a leak, rotate the cluster secret instead">
        The root password yields the new CA. Backup jobs and the nodes' environment files must have
        the current one.
      </Notice>
      <Checkbox
        label="Also end all sessions"
        hint="Including this one."
        checked={revoke}
        onChange={setRevoke}
      />
    </PasswordDialog>
  );
}
