import { admin } from "./client";

/** Sends a service action to all nodes. Rejects if any of them failed. */
export async function controlService(action: string, confirm?: boolean) {
  const { results } = await admin("POST", "service", { query: { action, type: 2, confirm } });
  const failures = results.filter(({ err }) => err).map(({ host, err }) => `${host}: ${err}`);
  if (failures.length)
    throw new Error(`The ${action} failed on some nodes. ${failures.join("; ")}`);
}
