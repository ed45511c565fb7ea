/** Paged listings. Each page is requested only when the consumer asks for it. */
import type { QueryParameters } from "../router";
import { expectDocument, s3 } from "./client";
import { ignoreStatus } from "./error";
import type { BucketRef } from "./objects";
import { childText } from "./xml";

/** An object, version, delete marker or common prefix. */
export interface Entry {
  kind: "object" | "folder" | "deleteMarker";
  key: string;
  size: number;
  modified: string;
  versionId?: string;
  latest: boolean;
  /** Set on a folder that contains only deleted objects. */
  deleted?: boolean;
}

export interface ListPage {
  entries: Entry[];
  truncated: boolean;
}

export interface ListOptions extends BucketRef {
  prefix: string;
  recursive?: boolean;
  pageSize?: number;
  signal?: AbortSignal;
}

const ENTRY_KINDS: Record<string, Entry["kind"]> = {
  CommonPrefixes: "folder",
  Contents: "object",
  Version: "object",
  DeleteMarker: "deleteMarker",
};

function decodeKey(encoded: string): string {
  return decodeURIComponent(encoded.replaceAll("+", " "));
}

function parsePage(xml: Element): ListPage {
  const entries = [...xml.children].flatMap((element) => {
    const kind = ENTRY_KINDS[element.localName];
    if (!kind) return [];
    return {
      kind,
      key: decodeKey(childText(element, kind === "folder" ? "Prefix" : "Key")),
      size: Number(childText(element, "Size")),
      modified: childText(element, "LastModified"),
      versionId: childText(element, "VersionId") || undefined,
      latest: childText(element, "IsLatest") !== "false",
    };
  });
  return { entries, truncated: childText(xml, "IsTruncated") === "true" };
}

function requestPage(options: ListOptions, action: string, query: QueryParameters) {
  const { bucket, link, prefix, recursive, pageSize, signal } = options;
  const delimiter = recursive ? undefined : "/";
  return s3("GET", {
    bucket,
    link,
    signal,
    action,
    query: { prefix, delimiter, "max-keys": pageSize, "encoding-type": "url", ...query },
  });
}

export async function* listObjects(options: ListOptions): AsyncGenerator<ListPage, void> {
  const query: QueryParameters = { "list-type": 2 };
  for (;;) {
    const xml = expectDocument(
      await requestPage(options, "s3:ListBucket", query),
      "ListBucketResult",
    );
    const page = parsePage(xml);
    yield page;
    if (!page.truncated) return;
    query["continuation-token"] = childText(xml, "NextContinuationToken");
  }
}

/** Looks up the current object by a listing, which has its time in milliseconds. */
export async function findObject(bucket: string, key: string): Promise<Entry | undefined> {
  const page = await listObjects({ bucket, prefix: key, recursive: true, pageSize: 1 }).next();
  return page.value?.entries.find((entry) => entry.key === key);
}

/** Lists versions and delete markers by key, and from newest to oldest within a key. */
export async function* listVersions(options: ListOptions): AsyncGenerator<ListPage, void> {
  const query: QueryParameters = { versions: "" };
  for (;;) {
    const xml = expectDocument(
      await requestPage(options, "s3:ListBucketVersions", query),
      "ListVersionsResult",
    );
    const page = parsePage(xml);
    yield page;
    if (!page.truncated) return;
    query["key-marker"] = decodeKey(childText(xml, "NextKeyMarker"));
    query["version-id-marker"] = childText(xml, "NextVersionIdMarker") || undefined;
  }
}

/** Lists the versions of the one key that equals `options.prefix`. */
export async function* listVersionsOfKey(options: ListOptions): AsyncGenerator<ListPage, void> {
  for await (const page of listVersions({ pageSize: 100, ...options })) {
    const entries = page.entries.filter((entry) => entry.key === options.prefix);
    const truncated = page.truncated && entries.length === page.entries.length;
    yield { entries, truncated };
    if (!truncated) return;
  }
}

/** Lists the version or delete marker of each key that was current at a Unix time in ms. */
export async function* listAsOf(
  options: ListOptions,
  time: number,
): AsyncGenerator<ListPage, void> {
  let lastKey: string | undefined;
  for await (const page of listVersions(options)) {
    const entries = page.entries.filter((entry) => {
      if (entry.kind === "folder") return true;
      if (entry.key === lastKey || Date.parse(entry.modified) > time) return false;
      lastKey = entry.key;
      return true;
    });
    yield { ...page, entries };
  }
}

/** Lists current and deleted objects, and marks the folders that have no current object. */
export async function* listWithDeleted(options: ListOptions): AsyncGenerator<ListPage, void> {
  const currentPages = listObjects(options);
  const currentKeys = new Set<string>();
  let last: ListPage | void = { entries: [], truncated: true };
  let count = 0;
  for await (const page of listAsOf(options, Infinity)) {
    count += page.entries.length;
    for (const folder of page.entries.filter(({ kind }) => kind === "folder")) {
      // Both listings have the same order, so a current folder is among the first `count` entries.
      while (last?.truncated && currentKeys.size < count) {
        last = (await currentPages.next().catch(ignoreStatus(403)))?.value;
        for (const { key } of last?.entries ?? []) currentKeys.add(key);
      }
      folder.deleted = last !== undefined && !currentKeys.has(folder.key);
    }
    yield page;
  }
}

/** Runs `list` for each encoding of the accents in `start`. macOS decomposes them in file names. */
export async function* listSpellings(
  start: string,
  list: (start: string) => AsyncGenerator<ListPage, void>,
): AsyncGenerator<ListPage, void> {
  const spellings = [...new Set([start, start.normalize("NFC"), start.normalize("NFD")])];
  for (const spelling of spellings) {
    const hasMore = spelling !== spellings.at(-1);
    for await (const page of list(spelling))
      yield { ...page, truncated: page.truncated || hasMore };
  }
}

export function isDeleted({ kind, deleted = false }: Entry): boolean {
  return kind === "deleteMarker" || deleted;
}
