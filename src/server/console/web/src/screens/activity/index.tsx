import { AuditSearch } from "../audit/search";
import { TabbedPage } from "../common/tabbed-page";
import { BackgroundJobs } from "./background-jobs";
import { Diagnostics } from "./diagnostics";
import { Jobs } from "./jobs";
import { Logs } from "./logs";
import { Metrics } from "./metrics";
import { Busiest, RateLimits } from "./tenants";
import { Trace } from "./trace";
import "./activity.css";

const VIEWS = {
  metrics: Metrics,
  busiest: Busiest,
  limits: RateLimits,
  audit: AuditSearch,
  trace: Trace,
  logs: Logs,
  background: BackgroundJobs,
  jobs: Jobs,
  diagnostics: Diagnostics,
};

export default function Activity() {
  return <TabbedPage title="Activity" section="activity" views={VIEWS} />;
}
