import { requestJson } from "../../api/client";

/** Calls a route below `/minio/kms/v1/`. */
export function kms<T>(method: string, path: string, keyName?: string) {
  return requestJson<T>(method, `api/kms/${path}`, { query: { "key-id": keyName } });
}

export async function listMasterKeys(): Promise<string[]> {
  return (await kms<{ name: string }[]>("GET", "key/list")).map((key) => key.name);
}
