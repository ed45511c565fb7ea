import { admin } from "../../api/client";
import type { PoolStatus } from "../../api/schema";
import { ALIAS, command, formatBytes, plural } from "../../format";
import { may } from "../../session";
import { Async, Button, Card, Facts, Status, confirmAction, runAction, useQuery } from "../../ui";
import { Intro, capitalize } from "../common/layout";
import { POLLING, Usage } from "./status";

const REBALANCE_STATES = {
  Started: <Status tone="info">Moving objects</Status>,
  Stopped: <Status tone="warning">Stopped</Status>,
  Completed: <Status tone="ok">No objects are being moved</Status>,
};

export function Pools() {
  return (
    <>
      <Intro text="To add a pool, append its drives to the command line of every node and restart them." />
      <Async query={useQuery(() => admin("GET", "pools/list"), [], POLLING)}>
        {(pools) => (
          <>
            {pools.map((pool) => (
              <PoolCard
                key={pool.id}
                pool={pool}
                canDecommission={pools.length > 1 && may("admin:Decommission")}
              />
            ))}
            {pools.length > 1 && may("admin:Rebalance") && <Rebalance />}
          </>
        )}
      </Async>
    </>
  );
}

function PoolCard({ pool, canDecommission }: { pool: PoolStatus; canDecommission: boolean }) {
  const {
    totalSize,
    currentSize,
    complete,
    objectsDecommissioned = 0,
    bytesDecommissioned = 0,
  } = pool.decommissionInfo;
  const hasStarted = complete !== undefined;
  const query = { pool: pool.id };
  const start = () =>
    confirmAction({
      title: `Decommission pool ${pool.id}?`,
      message:
        "Its objects move to the other pools and stay available. Keep its drives attached until the decommission is complete.",
      submitLabel: "Decommission",
      success: "Decommission started",
      typeToConfirm: `pool ${pool.id}`,
      command: command("admin", "decommission", "start", ALIAS, String(pool.id)),
      onSubmit: () => admin("POST", "pools/decommission", { query }),
    });
  const cancel = () =>
    runAction(() => admin("POST", "pools/cancel", { query }), "Decommission cancelled");
  const button = hasStarted ? (
    <Button onClick={cancel}>Cancel decommission</Button>
  ) : (
    <Button onClick={start}>Decommission</Button>
  );
  return (
    <Card title={`Pool ${pool.id}`} actions={canDecommission && !complete && button}>
      <Facts
        items={[
          ["Drives", <span class="mono">{pool.cmdline}</span>],
          // The summary starts with the pool's number and drives, which are already shown.
          ["Status", capitalize((pool.summary ?? "").replace(/^pool \d+ \(.*?\): /, ""))],
          ["Raw space used", <Usage total={totalSize} free={currentSize} />],
          [
            "Decommission",
            hasStarted && (
              <Status tone={complete ? "ok" : "info"}>
                {complete ? "Complete" : "In progress"}
              </Status>
            ),
          ],
          [
            "Moved",
            hasStarted &&
              `${plural(objectsDecommissioned, "object")}, ${formatBytes(bytesDecommissioned)}`,
          ],
        ]}
      />
    </Card>
  );
}

function Rebalance() {
  const query = useQuery(
    async () => (await admin("GET", "rebalance/status")).pools[0]!.status,
    [],
    POLLING,
  );
  const verb = query.data === "Started" ? "stop" : "start";
  const change = () =>
    confirmAction({
      title: `${capitalize(verb)} rebalancing?`,
      message:
        verb === "start"
          ? "Moving objects adds load to the drives and the network."
          : "Objects stay where they are until you start again.",
      submitLabel: capitalize(verb),
      danger: false,
      command: command("admin", "rebalance", verb, ALIAS),
      onSubmit: () => admin("POST", `rebalance/${verb}`),
    });
  return (
    <Card
      title="Rebalance"
      description="Distributes objects over the pools according to their space."
      actions={query.data && <Button onClick={change}>{capitalize(verb)} rebalancing</Button>}
    >
      <Async query={query}>{(state) => REBALANCE_STATES[state]}</Async>
    </Card>
  );
}
