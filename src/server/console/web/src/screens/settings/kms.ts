import { type AdminPath, type AdminResponse, requestJson } from "../../api/client";

type KmsPath<P> = P extends `kms/v1/${infer Rest}` ? Rest : never;

/** Calls a route below `/minio/kms/v1/`. */
export function kms<M extends "GET" | "POST", P extends KmsPath<AdminPath<M>>>(
  method: M,
  path: P,
  keyName?: string,
) {
  return requestJson<AdminResponse<M, `kms/v1/${P}`>>(method, `api/kms/${path}`, {
    query: { "key-id": keyName },
  });
}

export async function listMasterKeys(): Promise<string[]> {
  return (await kms("GET", "key/list")).map((key) => key.name);
}
