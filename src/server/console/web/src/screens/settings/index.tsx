import { Panel } from "../common/layout";
import { TabbedPage } from "../common/tabbed-page";
import { Archives } from "./archives";
import { General } from "./general";
import { History } from "./history";
import { MasterKeys } from "./master-keys";
import { Migration } from "./migration";
import { Notifications } from "./notifications";
import { Security } from "./security";
import { Standby } from "./standby";
import { Targets } from "./targets";

const VIEWS = {
  general: General,
  audit: Webhooks,
  events: Notifications,
  keys: MasterKeys,
  security: Security,
  export: Archives,
  standby: Standby,
  migrate: Migration,
  history: History,
};

export default function Settings() {
  return <TabbedPage title="Settings" section="settings" views={VIEWS} />;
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
