import { KeyRound, Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { admin } from "../../api/client";
import { ALIAS, command } from "../../format";
import { href, navigate } from "../../router";
import { may, OWN_ACCOUNT } from "../../session";
import {
  Async,
  Badge,
  Button,
  Card,
  Empty,
  Facts,
  FormDialog,
  Menu,
  Status,
  Table,
  TextField,
  confirmAction,
  openDialog,
  runAction,
  useQuery,
} from "../../ui";
import { Intro } from "../common/layout";
import { kms, listMasterKeys } from "./kms";

export function MasterKeys() {
  const status = useQuery(() => kms("GET", "status"), []);
  return (
    <>
      <Intro text="Master keys protect the keys that encrypt objects.">
        <Button hidden={!may("admin:StartBatchJob")} onClick={confirmRewrap}>
          Re-wrap objects
        </Button>
        <Button
          variant="primary"
          icon={Plus}
          hidden={!may("kms:CreateKey", OWN_ACCOUNT)}
          onClick={() => openDialog(<CreateKeyDialog />)}
        >
          Create master key
        </Button>
      </Intro>
      <Async query={status}>
        {({ name, endpoints }) => (
          <Card>
            <Facts
              items={[
                ["Key source", name],
                [
                  "Endpoints",
                  Object.keys(endpoints).length > 0 &&
                    Object.entries(endpoints).map(([address, state]) => (
                      <div key={address}>
                        <Status tone={state === "online" ? "ok" : "danger"}>
                          {address} {state}
                        </Status>
                      </div>
                    )),
                ],
              ]}
            />
          </Card>
        )}
      </Async>
      <Async query={useQuery(listMasterKeys, [])}>
        {(names) => (
          <Table
            label="Master keys"
            rows={names}
            rowKey={(name) => name}
            empty={<Empty icon={KeyRound} title="No master keys" />}
            columns={[
              {
                header: "Name",
                cell: (name) => (
                  <>
                    {name} {name === status.data?.["default-key-id"] && <Badge>Default</Badge>}
                  </>
                ),
              },
              { header: "", cell: (name) => <KeyMenu name={name} /> },
            ]}
          />
        )}
      </Async>
    </>
  );
}

function KeyMenu({ name }: { name: string }) {
  const test = async () => {
    const result = await kms("GET", "key/status", name);
    const error = result["encryption-error"] ?? result["decryption-error"];
    if (error) throw new Error(error);
  };
  const rotate = () =>
    confirmAction({
      title: `Rotate ${name}?`,
      message:
        "New objects use a new version of the key. Existing objects depend on the old version until you re-wrap them.",
      submitLabel: "Rotate",
      success: "Master key rotated",
      danger: false,
      command: command("admin", "kms", "key", "rotate", ALIAS, name),
      onSubmit: () => kms("POST", "key/rotate", name),
    });
  return (
    <Menu
      label={`Actions for ${name}`}
      items={[
        {
          label: "Test",
          hidden: !may("kms:KeyStatus", OWN_ACCOUNT),
          onSelect: () => runAction(test, "Encryption and decryption work"),
        },
        { label: "Rotate", hidden: !may("kms:RotateKey", OWN_ACCOUNT), onSelect: rotate },
      ]}
    />
  );
}

function confirmRewrap() {
  confirmAction({
    title: "Re-wrap all objects?",
    message:
      "A background job moves every object to the newest version of its master key. Object data is not rewritten.",
    submitLabel: "Start job",
    danger: false,
    command: command("admin", "kms", "rewrap", ALIAS),
    onSubmit: async () => {
      await admin("POST", "kms/rewrap");
      navigate(href("activity/jobs"));
    },
  });
}

function CreateKeyDialog() {
  const [name, setName] = useState("");
  return (
    <FormDialog
      title="Create master key"
      submitLabel="Create"
      success="Master key created"
      command={command("admin", "kms", "key", "create", ALIAS, name)}
      onSubmit={() => kms("POST", "key/create", name)}
    >
      <TextField label="Key name" required value={name} onChange={setName} />
    </FormDialog>
  );
}
