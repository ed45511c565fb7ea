import { Wrench } from "lucide-preact";
import { admin } from "../../api/client";
import type { BackgroundHealStatus } from "../../api/schema";
import { formatCount, plural } from "../../format";
import { href } from "../../router";
import { Async, Button, Card, Meter, Notice, Status, openDialog, useQuery } from "../../ui";
import { formatJobProgress } from "../common/job-progress";
import { Intro } from "../common/layout";
import { DamagedVersions } from "./damage";
import { HealDialog, HealJobCard, healJob } from "./heal-job";
import { POLLING } from "./status";

export function Heal() {
  const query = useQuery(() => admin("POST", "background-heal/status"), [], POLLING);
  return (
    <>
      <Intro text="Healing runs automatically. Start a job to check objects now.">
        <Button
          variant="primary"
          icon={Wrench}
          disabled={healJob.value?.state === "running"}
          onClick={() => openDialog(<HealDialog />)}
        >
          Start heal job
        </Button>
      </Intro>
      {healJob.value && <HealJobCard job={healJob.value} />}
      <Card title="Drive rebuilds">
        <Async query={query}>{(status) => <Rebuilds status={status} />}</Async>
      </Card>
      <DamagedVersions key={query.data?.damaged_versions ?? 0} />
    </>
  );
}

function Rebuilds({ status }: { status: BackgroundHealStatus }) {
  const drives = status.sets.flatMap((set) => set.disks);
  const healing = drives.filter((drive) => drive.healing);
  const failed = drives.filter((drive) => drive.state !== "ok").length;
  return (
    <div class="stack">
      {failed > 0 && (
        <Notice tone="warning">
          {plural(failed, "drive")} cannot be healed until reattached or replaced.
        </Notice>
      )}
      {healing.length === 0 && (
        <Status tone={failed ? "neutral" : "ok"}>No drive is being rebuilt</Status>
      )}
      <RebuildJobs />
      {healing.map(({ endpoint, heal_info: progress }) => (
        <div key={endpoint}>
          <div class="intro">
            <span class="mono">{endpoint}</span>
            {progress && progress.objects_total_count > 0 && (
              <span class="muted">
                {formatCount(progress.items_healed)} of about{" "}
                {plural(progress.objects_total_count, "key")}
              </span>
            )}
          </div>
          <Meter
            label={`Rebuild of ${endpoint}`}
            value={progress?.items_healed ?? 0}
            max={progress?.objects_total_count || 1}
          />
        </div>
      ))}
    </div>
  );
}

/** Reports a pause of healing, and each node's last rebuild if that has finished. */
function RebuildJobs() {
  const { data } = useQuery((signal) => admin("GET", "jobs", { signal }), [], POLLING);
  const nodes = Object.entries(data?.nodes ?? {}).map(([node, groups]) => ({
    node,
    jobs: groups.find(({ kind }) => kind === "heal")?.jobs ?? [],
  }));
  return (
    <>
      {nodes.some(({ jobs }) => jobs.some(({ state }) => state === "paused")) && (
        <Notice tone="warning" title="Healing is paused">
          No drive is rebuilt until you resume it under{" "}
          <a href={href("activity/background")}>Background jobs</a>.
        </Notice>
      )}
      {nodes.map(({ node, jobs }) => {
        const job = jobs.find(({ target, isFinished }) => target === "rebuild" && isFinished);
        return (
          job && (
            <div key={node} class="intro">
              <span>Last rebuild on {node}</span>
              <span class="muted">{formatJobProgress(job, "keys")}</span>
            </div>
          )
        );
      })}
    </>
  );
}
