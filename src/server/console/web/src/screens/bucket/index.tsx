import { FolderOpen, Plug } from "lucide-preact";
import { missingBucket } from "../../api/client";
import { visible } from "../../format";
import { href, route } from "../../router";
import { may } from "../../session";
import { Button, Empty, openDialog } from "../../ui";
import { TabbedPage } from "../common/tabbed-page";
import { Access } from "./access";
import { HeaderBadges } from "./badges";
import { ConnectDialog } from "./connect";
import { Cors } from "./cors";
import { Events } from "./events";
import { General } from "./general";
import { Lifecycle } from "./lifecycle";
import { BucketPolicy } from "./policy";
import { Replication } from "./replication";
import { Space } from "./space";
import { Uploads } from "./uploads";
import { Website } from "./website";

const VIEWS = {
  general: General,
  access: Access,
  policy: BucketPolicy,
  cors: Cors,
  website: Website,
  lifecycle: Lifecycle,
  events: Events,
  replication: Replication,
  uploads: Uploads,
  space: Space,
};

export default function BucketSettings() {
  const { bucket } = route.value.query;
  if (!bucket)
    return (
      <Empty title="No bucket selected" action={<Button href={href("")}>Show buckets</Button>} />
    );
  const actions = missingBucket.value !== bucket && (
    <>
      <HeaderBadges bucket={bucket} />
      <Button icon={FolderOpen} href={href("objects", { bucket })}>
        Objects
      </Button>
      <Button
        icon={Plug}
        hidden={!may("admin:CreateServiceAccount", { bucket })}
        onClick={() => openDialog(<ConnectDialog bucket={bucket} />)}
      >
        Connect
      </Button>
    </>
  );
  return (
    <TabbedPage
      title={visible(bucket)}
      subtitle="Bucket settings"
      section="bucket"
      views={VIEWS}
      bucket={bucket}
      actions={actions}
    />
  );
}
