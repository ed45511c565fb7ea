import { admin } from "../../api/client";
import type { SecretStatus } from "../../api/schema";
import { ALIAS, command } from "../../format";
import { Facts, Notice, Status, TextField } from "../../ui";
import { useFields } from "../common/fields";
import { capitalize } from "../common/layout";
import { PasswordDialog, SECRET_LENGTH_MIN } from "../common/secrets";

const PHASE_TONES = { complete: "ok", rotating: "info", unfinished: "warning" } as const;

export function SecretFacts({ status }: { status: SecretStatus }) {
  const { generation, phase, nodes, departedNodes } = status;
  const pending = nodes
    .filter((node) => node.phase !== "complete")
    .map((node) => `${node.address} (${node.phase ?? "offline"})`);
  const departed = departedNodes.map((node) => `${node.address} (${node.reason})`);
  const state = <Status tone={PHASE_TONES[phase]}>{capitalize(phase)}</Status>;
  return (
    <>
      <Facts
        items={[
          ["Rotations", String(generation)],
          ["State", state],
          ["Nodes not confirmed", pending.join(", ") || "None"],
        ]}
      />
      {departed.length > 0 && (
        <Notice tone="warning" title="Nodes have left with this secret">
          {departed.join(", ")}. Unless their disks are erased, rotate the secret.
        </Notice>
      )}
    </>
  );
}

/** `isConfigured` is whether the operator supplies the secret to the nodes. */
export function RotateSecretDialog({ isConfigured }: { isConfigured: boolean }) {
  const [{ secretKey, repeated, clusterSecret }, bind] = useFields({
    secretKey: "",
    repeated: "",
    clusterSecret: "",
  });
  const rotate = async (headers: Record<string, string>) => {
    if (secretKey !== repeated)
      throw new Error("The new passwords differ. Enter the same one twice.");
    const json = isConfigured ? { secretKey, clusterSecret } : { secretKey };
    await admin("POST", "secret/rotate", { headers, json });
  };
  const field = { type: "password", autoComplete: "new-password", required: true } as const;
  const password = { ...field, minLength: SECRET_LENGTH_MIN };
  const flags = isConfigured ? ["--cluster-secret-file", "FILE"] : [];
  return (
    <PasswordDialog
      title="Rotate cluster secret"
      submitLabel="Rotate"
      success="Rotation started"
      command={command("admin", "secret", "rotate", ALIAS, ...flags)}
      onSubmit={rotate}
    >
      <p>
        This also replaces the root password, the node CA and the built-in master keys, and ends all
        sessions. Sign in again to check that every node completes it.
      </p>
      <Notice tone="warning" title="Users and access keys keep their secret keys">
        Replace those afterwards. Also update SARSEN_ROOT_PASSWORD on every node and in every backup
        job, and take a new backup of the cluster state.
      </Notice>
      <TextField label="New root password" {...password} {...bind("secretKey")} />
      <TextField label="Repeat new root password" {...password} {...bind("repeated")} />
      {isConfigured && (
        <TextField
          label="New cluster secret"
          hint="64 random hexadecimal digits. Afterwards, set it as SARSEN_CLUSTER_SECRET on every node."
          {...field}
          {...bind("clusterSecret")}
        />
      )}
    </PasswordDialog>
  );
}
