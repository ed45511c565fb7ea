import {
  describeHealth,
  driveStone,
  type FaultToleranceMap,
  fetchFaultTolerance,
  type MapSet,
} from "../../api/health";
import { formatBytes, formatSentence } from "../../format";
import { href } from "../../router";
import { Async, Meter, Notice, Stat, Status, StoneRing, useQuery } from "../../ui";
import { HealthWarning, isFreezeWarning } from "../cluster/warning";

const HEALTH_REFRESH_MS = 5000;
const MAX_WARNINGS = 3;
const USAGE_WARNING_RATIO = 0.85;

export function HealthSummary() {
  const query = useQuery(fetchFaultTolerance, [], { refreshMs: HEALTH_REFRESH_MS });
  return <Async query={query}>{(map) => <HealthCard map={map} />}</Async>;
}

function countUnhealthy(set: MapSet): number {
  return set.drives.filter((drive) => drive.state !== "online").length;
}

function HealthCard({ map }: { map: FaultToleranceMap }) {
  const { tone, label } = describeHealth(map);
  const { nodes, sets, usableBytes, usableFreeBytes } = map;
  const frozen = map.warnings.find(isFreezeWarning);
  const warnings = map.warnings.filter((warning) => warning !== frozen);
  const drives = sets.flatMap((set) => set.drives);
  const [weakest] = sets.toSorted((a, b) => countUnhealthy(b) - countUnhealthy(a));
  const used = usableBytes - usableFreeBytes;
  return (
    <>
      <section class="card home-health" aria-label="Cluster health">
        <a class="home-verdict" href={href("cluster")}>
          {weakest && <StoneRing stones={weakest.drives.map(driveStone)} />}
          <div>
            <Status tone={tone}>{label}</Status>
            <p>{map.summary}</p>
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
      {frozen && <HealthWarning text={frozen} />}
      {warnings.length > 0 && (
        <Notice tone="warning">
          {warnings.slice(0, MAX_WARNINGS).map((warning) => (
            <p key={warning}>{formatSentence(warning)}</p>
          ))}
          {warnings.length > MAX_WARNINGS && (
            <a href={href("cluster")}>Show all {warnings.length} warnings</a>
          )}
        </Notice>
      )}
    </>
  );
}
