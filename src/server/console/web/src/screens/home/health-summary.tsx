import { driveStone, fetchAdvisor, fetchFaultTolerance } from "../../api/health";
import type { AdvisorReport, FaultMap, MapSet } from "../../api/schema";
import { formatBytes } from "../../format";
import { href } from "../../router";
import { Async, Meter, Stat, Status, StoneRing, type Tone, useQuery } from "../../ui";
import { Findings } from "../cluster/findings";

const HEALTH_REFRESH_MS = 5000;
const USAGE_WARNING_RATIO = 0.85;

export function HealthSummary() {
  const query = useQuery(fetchFaultTolerance, [], { refreshMs: HEALTH_REFRESH_MS });
  const advisor = useQuery(fetchAdvisor, [], { refreshMs: HEALTH_REFRESH_MS });
  // An outdated report is no evidence of health.
  const report = advisor.error ? undefined : advisor.data;
  return (
    <Async query={query}>
      {(map) => (
        <>
          <HealthCard map={map} report={report} />
          <Findings findings={advisor.data?.findings ?? []} />
        </>
      )}
    </Async>
  );
}

function describeReport(report?: AdvisorReport): { tone: Tone; label: string } {
  if (!report) return { tone: "neutral", label: "Not checked" };
  if (report.healthy) return { tone: "ok", label: "Healthy" };
  return report.findings[0]?.severity === "critical"
    ? { tone: "danger", label: "Critical" }
    : { tone: "warning", label: "Needs attention" };
}

function countUnhealthy(set: MapSet): number {
  return set.drives.filter((drive) => !drive.unused && drive.state !== "online").length;
}

function HealthCard({ map, report }: { map: FaultMap; report?: AdvisorReport }) {
  const { tone, label } = describeReport(report);
  const { nodes, sets, usableBytes, usableFreeBytes } = map;
  const drives = sets.flatMap((set) => set.drives);
  const [weakest] = sets
    .filter((set) => set.inUse)
    .toSorted((a, b) => countUnhealthy(b) - countUnhealthy(a));
  const used = usableBytes - usableFreeBytes;
  return (
    <section class="card home-health" aria-label="Cluster health">
      <a class="home-verdict" href={href("cluster")}>
        {weakest && <StoneRing stones={weakest.drives.map(driveStone)} />}
        <div>
          <Status tone={tone}>{label}</Status>
          <p>{report?.healthy === false ? `Fault tolerance: ${map.summary}` : map.summary}</p>
        </div>
      </a>
      <Stat
        label="Nodes online"
        value={`${nodes.filter((node) => node.online).length} of ${nodes.length}`}
      />
      <Stat
        label="Drives online"
        value={`${drives.filter((drive) => drive.state !== "offline").length} of ${drives.length}`}
      />
      {usableBytes > 0 && (
        <div class="home-capacity">
          <Stat
            label="Usable space"
            value={
              <>
                {formatBytes(usableFreeBytes)}{" "}
                <span class="small muted">free of {formatBytes(usableBytes)}</span>
              </>
            }
          />
          <Meter
            label="Used space"
            value={used}
            max={usableBytes}
            tone={used > usableBytes * USAGE_WARNING_RATIO ? "warning" : "info"}
          />
        </div>
      )}
    </section>
  );
}
