import { countDrives, driveStone, fetchAdvisor, fetchFaultTolerance } from "../../api/health";
import type { AdvisorReport, FaultMap, MapSet } from "../../api/schema";
import { href } from "../../router";
import { Async, Stat, Status, StoneRing, type Tone, useQuery } from "../../ui";
import { CapacityCard } from "../cluster/capacity";
import { Findings } from "../cluster/findings";

const HEALTH_REFRESH_MS = 5000;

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
          {map.capacity && <CapacityCard capacity={map.capacity} />}
        </>
      )}
    </Async>
  );
}

function describeReport(report?: AdvisorReport): { tone: Tone; label: string } {
  if (!report) return { tone: "neutral", label: "Not checked" };
  if (report.healthy && report.caveats.length > 0) {
    return { tone: "info", label: `Healthy, but ${report.caveats.join(" and ")}` };
  }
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
  const { sets } = map;
  const nodes = map.nodes.filter((node) => node.online || !node.unused);
  const drives = countDrives(sets.flatMap((set) => set.drives));
  const [weakest] = sets
    .filter((set) => set.inUse)
    .toSorted((a, b) => countUnhealthy(b) - countUnhealthy(a));
  return (
    <section class="card home-health" aria-label="Cluster health">
      <a class="home-verdict" href={href("cluster")}>
        {weakest && (
          <StoneRing stones={weakest.drives.filter((drive) => !drive.unused).map(driveStone)} />
        )}
        <div>
          <Status tone={tone}>{label}</Status>
          <p>
            {report?.healthy === false && map.status === "healthy"
              ? `Fault tolerance: ${map.summary}`
              : map.summary}
          </p>
        </div>
      </a>
      <Stat
        label="Nodes online"
        value={`${nodes.filter((node) => node.online).length} of ${nodes.length}`}
      />
      <Stat label="Drives online" value={`${drives.online} of ${drives.expected}`} />
    </section>
  );
}
