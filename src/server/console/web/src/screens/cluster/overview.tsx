import { Crosshair } from "lucide-preact";
import { useRef, useState } from "preact/hooks";
import { describeHealth, fetchAdvisor, fetchFaultTolerance } from "../../api/health";
import type { FaultMap } from "../../api/schema";
import { formatDuration, plural, visible } from "../../format";
import { href, navigate, route } from "../../router";
import { may } from "../../session";
import {
  Async,
  Button,
  Card,
  FormDialog,
  Notice,
  Stat,
  TextField,
  openDialog,
  useQuery,
} from "../../ui";
import { BucketField, useFields } from "../common/fields";
import { CapacityCard } from "./capacity";
import { Findings, isFreeze } from "./findings";
import { DriveMap, type Failures } from "./map";
import { POLLING, formatTolerance } from "./status";

const NO_FAILURES: Failures = { node: [], drive: [] };
const STALE_STATE_SECS = 10;

export function Overview() {
  const { bucket, key } = route.value.query;
  const [failures, setFailures] = useState(NO_FAILURES);
  const query = useQuery(
    (signal) => fetchFaultTolerance(signal, { ...failures, bucket, key }),
    [failures, bucket, key],
    POLLING,
  );
  const findings = useQuery(fetchAdvisor, [], POLLING).data?.findings ?? [];
  // The map stays on the screen, and keeps the focus, while a new selection is evaluated.
  const loaded = useRef(query);
  if (query.data) loaded.current = query;
  const actions = (
    <>
      {failures.node.length + failures.drive.length > 0 && (
        <Button variant="primary" onClick={() => setFailures(NO_FAILURES)}>
          End simulation
        </Button>
      )}
      {may("admin:InspectData") && (
        <Button icon={Crosshair} onClick={() => openDialog(<LocateDialog />)}>
          Locate object
        </Button>
      )}
    </>
  );
  return (
    <Async query={{ ...loaded.current, ...query }}>
      {(map) => (
        <>
          <Summary map={map} isFrozen={findings.some(isFreeze)} />
          <Findings findings={findings} />
          {map.capacity && <CapacityCard capacity={map.capacity} />}
          <Card
            flush
            title="Drives by node and erasure set"
            description="Select nodes or drives to see what happens if they fail. This is only a simulation."
            actions={actions}
          >
            <DriveMap map={map} failures={failures} onChange={setFailures} />
          </Card>
          {key && <Location map={map} name={visible(`${bucket}/${key}`)} />}
          {map.stateAgeSecs > STALE_STATE_SECS && (
            <Notice tone="warning">
              This node last confirmed the cluster state {formatDuration(map.stateAgeSecs)} ago.
            </Notice>
          )}
        </>
      )}
    </Async>
  );
}

function Summary({ map, isFrozen }: { map: FaultMap; isFrozen: boolean }) {
  const { tone, label } = describeHealth(map);
  const isSimulated = [...map.nodes, ...map.sets.flatMap((set) => set.drives)].some(
    (item) => item.assumedFailed,
  );
  const outage = isFrozen ? "frozen" : "no quorum";
  const margin =
    map.drivesPerDisk > 1
      ? `can still fail, but ${map.drivesPerDisk} drives share a disk`
      : "can still fail";
  const services = [
    ["Writes", map.tolerance.write, outage],
    ["Reads", map.tolerance.read, outage],
    ["Cluster state", map.tolerance.clusterState, "no quorum"],
  ] as const;
  return (
    <section class="stack" aria-label="Fault tolerance">
      <div aria-live="polite">
        <Notice tone={tone} title={isSimulated ? `Simulation: ${label}` : label}>
          {map.summary}
        </Notice>
      </div>
      <div class="stats">
        {services.map(([name, tolerance, cause]) => (
          <Stat
            key={name}
            label={name}
            value={formatTolerance(tolerance)}
            hint={tolerance ? margin : cause}
          />
        ))}
      </div>
    </section>
  );
}

function Location({ map, name }: { map: FaultMap; name: string }) {
  if (!map.object) return null;
  const holders = map.sets.flatMap((set) => set.drives).filter((drive) => drive.holdsObject);
  const drives = `${plural(holders.length, "reachable drive")}, outlined above`;
  const text = {
    stored: `is stored on ${drives}`,
    deleteMarker: `is deleted. Its delete marker and any older versions are on ${drives}`,
    missing: "does not exist. It was deleted, or the key is mistyped",
    unreadable: `cannot be read. It has records, possibly of a deletion, on ${drives}`,
  }[map.object];
  return (
    <Notice tone={map.object === "stored" ? "info" : "warning"}>
      {name} {text}.
    </Notice>
  );
}

function LocateDialog() {
  const [object, bind] = useFields({ bucket: "", key: "" });
  const locate = async () => {
    // Reports a wrong name here, where it can be corrected.
    await fetchFaultTolerance(undefined, object);
    navigate(href("cluster/map", object));
  };
  return (
    <FormDialog title="Locate object" submitLabel="Show drives" onSubmit={locate}>
      <BucketField required {...bind("bucket")} />
      <TextField label="Object key" required {...bind("key")} />
    </FormDialog>
  );
}
