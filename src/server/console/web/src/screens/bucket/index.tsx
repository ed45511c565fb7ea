import { FolderOpen, Plug } from "lucide-preact";
import { visible } from "../../format";
import { href, route } from "../../router";
import { Button, Empty, openDialog } from "../../ui";
import { type Tab, TabbedPage } from "../common/tabbed-page";
import { Access } from "./access";
import { ConnectDialog } from "./connect";
import { Cors } from "./cors";
import { Events } from "./events";
import { General } from "./general";
import { Lifecycle } from "./lifecycle";
import { BucketPolicy } from "./policy";
import { BucketPublicBadge } from "./public-badge";
import { Replication } from "./replication";
import { Uploads } from "./uploads";

const currentBucket = () => route.value.query.bucket ?? "";

const TABS: Tab[] = [
  { id: "general", label: "General", view: () => <General bucket={currentBucket()} /> },
  { id: "access", label: "Access", view: () => <Access bucket={currentBucket()} /> },
  { id: "policy", label: "Policy", view: () => <BucketPolicy bucket={currentBucket()} /> },
  { id: "cors", label: "CORS", view: () => <Cors bucket={currentBucket()} /> },
  { id: "lifecycle", label: "Lifecycle", view: () => <Lifecycle bucket={currentBucket()} /> },
  { id: "events", label: "Events", view: () => <Events bucket={currentBucket()} /> },
  { id: "replication", label: "Replication", view: () => <Replication bucket={currentBucket()} /> },
  { id: "uploads", label: "Incomplete uploads", view: () => <Uploads bucket={currentBucket()} /> },
];

export default function BucketSettings() {
  const bucket = currentBucket();
  if (!bucket)
    return (
      <Empty title="No bucket selected" action={<Button href={href("")}>Show buckets</Button>} />
    );
  const actions = (
    <>
      <BucketPublicBadge bucket={bucket} />
      <Button icon={FolderOpen} href={href("objects", { bucket })}>
        Objects
      </Button>
      <Button icon={Plug} onClick={() => openDialog(<ConnectDialog bucket={bucket} />)}>
        Connect
      </Button>
    </>
  );
  return (
    <TabbedPage
      title={visible(bucket)}
      subtitle="Bucket settings"
      tabs={TABS}
      query={{ bucket }}
      actions={actions}
    />
  );
}
