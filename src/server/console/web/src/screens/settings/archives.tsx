import { Download, Upload } from "lucide-preact";
import { useState } from "preact/hooks";
import { type AdminPath, admin, adminFetch } from "../../api/client";
import { ALIAS, command, visible } from "../../format";
import { may } from "../../session";
import {
  Button,
  CodeBlock,
  Dialog,
  FormDialog,
  Notice,
  openDialog,
  runAction,
  saveFile,
  toast,
} from "../../ui";
import { FileField } from "../common/fields";
import { Panel } from "../common/layout";
import { PasswordDialog } from "../common/secrets";
import { changeSettings } from "./confirm-change";

interface Archive {
  title: string;
  description: string;
  exportAction: string;
  importAction: string;
  importWarning: string;
  importCommand: string;
  startExport: () => void;
  /** Imports a file, and returns a line for each entry that was not imported. */
  upload: (body: File) => Promise<string[]>;
}

const MERGE_WARNING = "Entries with the same name are replaced. Nothing is deleted.";

async function download(path: AdminPath<"GET">, name: string, headers?: Record<string, string>) {
  saveFile(name, await (await adminFetch("GET", path, { headers })).blob());
}

const ARCHIVES: Archive[] = [
  {
    title: "Identities",
    exportAction: "admin:ExportIAM",
    importAction: "admin:ImportIAM",
    description:
      "Users, groups, policies and access keys, with their secrets. MinIO's archives can be imported too.",
    importWarning: MERGE_WARNING,
    importCommand: command("admin", "cluster", "iam", "import", ALIAS, "iam.zip"),
    startExport: () =>
      openDialog(
        <PasswordDialog
          title="Export identities"
          submitLabel="Export"
          command={command("admin", "cluster", "iam", "export", ALIAS)}
          onSubmit={(headers) => download("export-iam", "iam.zip", headers)}
        >
          <Notice tone="warning">
            The archive contains unencrypted passwords and secret keys.
          </Notice>
        </PasswordDialog>,
      ),
    async upload(body) {
      const { failed, skipped } = await admin("PUT", "import-iam-v2", { body });
      return [
        ...Object.values(failed)
          .flat()
          .map(({ name, message }) => `${name}: ${message}`),
        ...Object.values(skipped)
          .flat()
          .map((entry) => `${JSON.stringify(entry)}: skipped`),
      ];
    },
  },
  {
    title: "Bucket settings",
    exportAction: "admin:ExportBucketMetadata",
    importAction: "admin:ImportBucketMetadata",
    description:
      "Policies, ACLs, tags, versioning, object lock, default encryption, quotas, CORS and websites, and lifecycle, replication and notification rules. Objects, and buckets without such settings, are not included.",
    importWarning:
      "Settings of buckets with the same name are replaced. Imported lifecycle rules apply at once and can delete objects, and object lock cannot be switched off again. Replication rules are not imported.",
    importCommand: command("admin", "cluster", "bucket", "import", ALIAS, "buckets.zip"),
    startExport: () => runAction(() => download("export-bucket-metadata", "buckets.zip")),
    async upload(body) {
      const { buckets } = await admin("PUT", "import-bucket-metadata", { body });
      return Object.entries(buckets).flatMap(([bucket, results]) =>
        Object.entries(results).flatMap(([setting, result]) => {
          const error = typeof result === "string" ? result : result?.error;
          return error ? [`${bucket} ${setting}: ${error}`] : [];
        }),
      );
    },
  },
  {
    title: "Server settings",
    exportAction: "admin:ConfigUpdate",
    importAction: "admin:ConfigUpdate",
    description: "All runtime settings, with the secrets of identity providers and webhooks.",
    importWarning: "This replaces all settings. The current ones remain in the history.",
    importCommand: `${command("admin", "config", "import", ALIAS)} < settings.txt`,
    startExport: () => runAction(() => download("config", "settings.txt")),
    upload: (body) =>
      changeSettings((force) => admin("PUT", "config", { query: { force }, body })).then(() => []),
  },
];

export function Archives() {
  return ARCHIVES.map((archive) => (
    <Panel
      key={archive.title}
      title={archive.title}
      description={archive.description}
      hidden={!may(archive.exportAction) && !may(archive.importAction)}
    >
      <div class="row">
        <Button icon={Download} hidden={!may(archive.exportAction)} onClick={archive.startExport}>
          Export
        </Button>
        <Button
          icon={Upload}
          hidden={!may(archive.importAction)}
          onClick={() => openDialog(<ImportDialog archive={archive} />)}
        >
          Import
        </Button>
      </div>
    </Panel>
  ));
}

function ImportDialog({ archive }: { archive: Archive }) {
  const [file, setFile] = useState<File | undefined>(undefined);
  const upload = async () => {
    const problems = await archive.upload(file!);
    if (problems.length === 0) return toast(`${archive.title} imported`);
    openDialog(
      <Dialog wide title="Some entries were not imported">
        <CodeBlock text={problems.map(visible).join("\n")} />
      </Dialog>,
    );
  };
  return (
    <FormDialog
      title={`Import ${archive.title.toLowerCase()}`}
      submitLabel="Import"
      disabled={!file}
      command={archive.importCommand}
      onSubmit={upload}
    >
      <Notice tone="warning">{archive.importWarning}</Notice>
      <FileField label="Exported file" onChange={setFile} />
    </FormDialog>
  );
}
