import { useState } from "preact/hooks";
import { admin, adminFetch } from "../../api/client";
import { ALIAS, command, visible } from "../../format";
import { may } from "../../session";
import { Async, Checkbox, Form, Status, Table, saveFile, useQuery } from "../../ui";
import { option } from "../common/commands";
import { Panel } from "../common/layout";
import { SpeedTest } from "./speed-test";

export function Diagnostics() {
  const [anonymize, setAnonymize] = useState(true);
  const saveReport = async () => {
    const response = await adminFetch("GET", "healthinfo", {
      query: { anonymize: anonymize ? "strict" : undefined },
    });
    // The report follows a separate version document.
    saveFile("health-report.json", (await response.text()).replace(/^.*\n/, ""));
  };
  const saveProfile = async () => {
    const response = await adminFetch("POST", "profile", {
      query: { duration: "10s" },
    });
    saveFile("profile.zip", await response.blob());
  };
  return (
    <>
      <Panel
        title="Speed test"
        description="Measures throughput inside the cluster. Clients are slower while it runs."
      >
        <SpeedTest />
      </Panel>
      <Panel
        title="Health report"
        description="Describes the nodes, drives and hosts, for attaching to a bug report."
      >
        <Form
          submitLabel="Download report"
          command={command("support", "diag", ...option("anonymize", anonymize && "strict"), ALIAS)}
          onSubmit={saveReport}
        >
          <Checkbox label="Hide node names" checked={anonymize} onChange={setAnonymize} />
        </Form>
      </Panel>
      <Panel
        title="CPU profile"
        hidden={!may("admin:Profiling")}
        description="Records the CPU time of each thread on all nodes for 10 seconds."
      >
        <Form
          submitLabel="Record profile"
          command={command("support", "profile", ALIAS)}
          onSubmit={saveProfile}
        />
      </Panel>
      <Panel
        title="Locks"
        hidden={!may("admin:TopLocksInfo")}
        description="The keys that have been locked by a write for the longest time."
      >
        <Locks />
      </Panel>
    </>
  );
}

function Locks() {
  const query = useQuery(() => admin("GET", "top/locks"), [], { refreshMs: 5000 });
  return (
    <Async query={query}>
      {(locks) =>
        locks.length === 0 ? (
          <Status tone="ok">No key is locked</Status>
        ) : (
          <Table
            label="Locks"
            rows={locks}
            rowKey={(lock) => lock.resource}
            columns={[
              { header: "Key", cell: (lock) => visible(lock.resource) },
              { header: "Node", cell: (lock) => lock.owner },
              { header: "Held for", cell: (lock) => `${lock.elapsed / 1e6} ms`, align: "right" },
            ]}
          />
        )
      }
    </Async>
  );
}
