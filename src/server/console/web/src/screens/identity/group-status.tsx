/** The status of groups, which their listing lacks. Only the groups on the screen are requested. */

import { createLimiter, MAX_PARALLEL_REQUESTS } from "../../concurrency";
import { may } from "../../session";
import { useQuery } from "../../ui";
import { EnabledStatus } from "../common/layout";
import { fetchGroup } from "./api";

const limitRequests = createLimiter(MAX_PARALLEL_REQUESTS);
/** Lets all mentions of a group share one request. */
const pending = new Map<string, Promise<boolean>>();

async function fetchEnabled(name: string): Promise<boolean | undefined> {
  if (!may("admin:GetGroup")) return undefined;
  const request =
    pending.get(name) ??
    limitRequests(() => fetchGroup(name))
      .then(({ value }) => value.status === "enabled")
      .finally(() => pending.delete(name));
  pending.set(name, request);
  return request;
}

export function GroupStatus({ name }: { name: string }) {
  const { data, loading } = useQuery(() => fetchEnabled(name), [name]);
  if (data !== undefined) return <EnabledStatus enabled={data} />;
  return <span class="muted">{loading ? "…" : "Unknown"}</span>;
}

/** Follows the name of a group wherever it would suggest that the group's policies apply. */
export function DisabledGroupMark({ name }: { name: string }) {
  const { data } = useQuery(() => fetchEnabled(name), [name]);
  return data === false ? <span class="muted">(disabled)</span> : null;
}
