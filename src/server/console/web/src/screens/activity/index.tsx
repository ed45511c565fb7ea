import { type Tab, TabbedPage } from "../common/tabbed-page";
import { BackgroundJobs } from "./background-jobs";
import { Diagnostics } from "./diagnostics";
import { Jobs } from "./jobs";
import { Logs } from "./logs";
import { Metrics } from "./metrics";
import { Busiest, RateLimits } from "./tenants";
import { Trace } from "./trace";
import "./activity.css";

const TABS: Tab[] = [
  { id: "metrics", label: "Metrics", view: Metrics },
  { id: "busiest", label: "Busiest", view: Busiest, action: "admin:ServerInfo" },
  { id: "limits", label: "Rate limits", view: RateLimits, action: "admin:ServerInfo" },
  { id: "trace", label: "Trace", view: Trace, action: "admin:ServerTrace" },
  { id: "logs", label: "Logs", view: Logs, action: "admin:ConsoleLog" },
  { id: "background", label: "Background jobs", view: BackgroundJobs, action: "admin:Heal" },
  { id: "jobs", label: "Batch jobs", view: Jobs, action: "admin:ListBatchJobs" },
  { id: "diagnostics", label: "Diagnostics", view: Diagnostics, action: "admin:OBDInfo" },
];

export default function Activity() {
  return <TabbedPage title="Activity" tabs={TABS} />;
}
