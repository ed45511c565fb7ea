import { Panel } from "../common/layout";
import { type Tab, TabbedPage } from "../common/tabbed-page";
import { Archives } from "./archives";
import { General } from "./general";
import { History } from "./history";
import { MasterKeys } from "./master-keys";
import { Migration } from "./migration";
import { Notifications } from "./notifications";
import { Security } from "./security";
import { Standby } from "./standby";
import { Targets } from "./targets";

const TABS: Tab[] = [
  { id: "general", label: "General", view: General, action: "admin:ConfigUpdate" },
  { id: "audit", label: "Audit and logs", view: Webhooks, action: "admin:ConfigUpdate" },
  { id: "events", label: "Notifications", view: Notifications, action: "admin:ServerInfo" },
  { id: "keys", label: "Master keys", view: MasterKeys, action: "kms:Status" },
  { id: "security", label: "Security", view: Security, action: "admin:ConfigUpdate" },
  { id: "export", label: "Export and import", view: Archives },
  { id: "standby", label: "Standby site", view: Standby, action: "admin:ServerInfo" },
  { id: "migrate", label: "Migration", view: Migration, action: "admin:ServerInfo" },
  { id: "history", label: "History", view: History, action: "admin:ConfigUpdate" },
];

export default function Settings() {
  return <TabbedPage title="Settings" tabs={TABS} />;
}

function Webhooks() {
  return (
    <>
      <Panel
        title="Audit webhooks"
        description="Receive a record of each request, including those made in this console."
      >
        <Targets subsystem="audit_webhook" noun="audit webhook" />
      </Panel>
      <Panel title="Log webhooks" description="Receive the server logs of all nodes.">
        <Targets subsystem="logger_webhook" noun="log webhook" />
      </Panel>
    </>
  );
}
