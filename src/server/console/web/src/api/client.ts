/** Requests to the gateway. The session cookie authenticates them; the page holds no keys. */
import { signal as createSignal } from "@preact/signals";
import { encodeQuery, type QueryParameters } from "../router";
import { REVISION_HEADER, type Stored } from "./change";
import { ApiError } from "./error";
import type { Routes } from "./schema";
import { childText } from "./xml";

export { ApiError };

/** Other origins cannot send a custom header, so the gateway requires one against CSRF. */
const CSRF_HEADER = { "X-Sarsen-Console": "1" };

/** The code and message for errors without a body, such as those of HEAD requests. */
const BARE_ERRORS: Record<number, [string, string]> = {
  403: ["AccessDenied", "Access denied."],
  404: ["NotFound", "The item was not found."],
};

/** Dispatches `expired` when the server rejects the session. */
export const sessionEvents = new EventTarget();

const WARNING_HEADER = "x-sarsen-warning";

/** What the server last reported about a change that it accepted, but that may not work. */
export const serverWarning = createSignal("");
addEventListener("hashchange", () => (serverWarning.value = ""));

/** The bucket that was last found not to exist, until a read of it succeeds. */
export const missingBucket = createSignal<string | undefined>(undefined);

export interface RequestOptions {
  query?: QueryParameters;
  json?: unknown;
  body?: XMLHttpRequestBodyInit;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

function networkError(): ApiError {
  return new ApiError(0, "NetworkError", "The server did not respond.");
}

/** Decodes an S3 error (XML), an admin or gateway error (JSON), or a bare status. */
function responseError(status: number, text: string, xml?: Element | null): ApiError {
  if (status === 401) sessionEvents.dispatchEvent(new Event("expired"));
  let json: Record<string, string> | undefined;
  try {
    json = JSON.parse(text);
  } catch {
    // S3 handlers and proxies do not send JSON.
  }
  const field = (name: string) => json?.[name] ?? childText(xml, name);
  const [code, message] = BARE_ERRORS[status] ?? [
    `HTTP ${status}`,
    `The server returned status ${status}.`,
  ];
  return new ApiError(
    status,
    field("Code") || code,
    field("Message") || message,
    field("RequestId"),
  );
}

/** Sends a request to a URL relative to the page. Rejects with `ApiError` unless it succeeds. */
export async function request(
  method: string,
  url: string,
  options: RequestOptions = {},
): Promise<Response> {
  const { query, json, body, headers, signal } = options;
  const response = await fetch(url + encodeQuery(query), {
    method,
    headers: {
      ...CSRF_HEADER,
      ...(json !== undefined && { "Content-Type": "application/json" }),
      ...headers,
    },
    body: json === undefined ? body : JSON.stringify(json),
    signal,
  }).catch((error) => Promise.reject(signal?.aborted ? error : networkError()));
  if (!response.ok) throw responseError(response.status, await response.text());
  serverWarning.value = response.headers.get(WARNING_HEADER) ?? serverWarning.peek();
  return response;
}

/** Like `request`, but parses the response. An empty one gives `undefined`. */
export async function requestJson<T = void>(
  method: string,
  url: string,
  options?: RequestOptions,
): Promise<T> {
  const text = await (await request(method, url, options)).text();
  return (text.trim() ? JSON.parse(text) : undefined) as T;
}

/** The admin routes of a method. `scripts/console check` generates `Routes` from openapi.json. */
export type AdminPath<M extends keyof Routes> = keyof Routes[M] & string;
type Field<T, K> = T[K & keyof T];
export type AdminQuery<M extends keyof Routes, P> = Field<Field<Routes[M], P>, "query">;
export type AdminResponse<M extends keyof Routes, P> = Field<Field<Routes[M], P>, "response">;

interface AdminOptions<M extends keyof Routes, P> extends Omit<RequestOptions, "query"> {
  query?: AdminQuery<M, P>;
  json?: Field<Field<Routes[M], P>, "json">;
}

/** Calls a route below `/minio/admin/v3/`, which determines the request and response types. */
export function admin<M extends keyof Routes, P extends AdminPath<M>>(
  method: M,
  path: P,
  options?: AdminOptions<M, P>,
) {
  return requestJson<AdminResponse<M, P>>(method, `api/admin/${path}`, options as RequestOptions);
}

export function adminFetch<M extends keyof Routes, P extends AdminPath<M>>(
  method: M,
  path: P,
  options?: AdminOptions<M, P>,
) {
  return request(method, `api/admin/${path}`, options as RequestOptions);
}

/** Like `admin`, but also returns the revision of the record. */
export async function adminStored<M extends keyof Routes, P extends AdminPath<M>>(
  method: M,
  path: P,
  options?: AdminOptions<M, P>,
): Promise<Stored<AdminResponse<M, P>>> {
  const { value, revision } = await storedText(await adminFetch(method, path, options));
  return { value: JSON.parse(value), revision };
}

export async function storedText(response: Response): Promise<Stored<string>> {
  const revision = response.headers.get(REVISION_HEADER) ?? undefined;
  return { value: await response.text(), revision };
}

export async function adminText<M extends keyof Routes, P extends AdminPath<M>>(
  method: M,
  path: P,
  options?: AdminOptions<M, P>,
) {
  return (await adminFetch(method, path, options)).text();
}

/** Calls `onItem` for each JSON line of a response, until it ends or the signal aborts. */
export async function adminStream<M extends keyof Routes, P extends AdminPath<M>>(
  method: M,
  path: P,
  options: AdminOptions<M, P> & { onOpen?: () => void },
  onItem: (item: AdminResponse<M, P>) => void,
): Promise<void> {
  const { body } = await adminFetch(method, path, options);
  options.onOpen?.();
  if (!body) return;
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  for (;;) {
    const { value = "\n", done } = await reader
      .read()
      .catch((error) => Promise.reject(options.signal?.aborted ? error : networkError()));
    const lines = (partial + value).split("\n");
    partial = lines.pop() ?? "";
    for (const line of lines) if (line.trim()) onItem(JSON.parse(line));
    if (done) return;
  }
}

/** Returns all JSON lines of a response that ends by itself. */
export async function adminLines<M extends keyof Routes, P extends AdminPath<M>>(
  method: M,
  path: P,
  options: AdminOptions<M, P>,
): Promise<AdminResponse<M, P>[]> {
  const items: AdminResponse<M, P>[] = [];
  await adminStream(method, path, options, (item) => items.push(item));
  return items;
}

export interface S3Request extends Omit<RequestOptions, "json"> {
  bucket?: string;
  key?: string;
  versionId?: string;
  /** The token of a share link, which then replaces the session. */
  link?: string;
  /** The IAM action that Explain evaluates if the request is denied. */
  action?: string;
  onProgress?: (sentBytes: number) => void;
}

export interface S3Response {
  text: string;
  xml: Element | null;
  headers: Record<string, string>;
  header: (name: string) => string | null;
}

/** Returns the URL of a gateway route, for the session or for a share link. */
export function gatewayUrl(
  link: string | undefined,
  path: string,
  query?: QueryParameters,
): string {
  return `${link ? `s/${encodeURIComponent(link)}` : "api"}/${path}${encodeQuery(query)}`;
}

/**
 * Sends an S3 request.
 *
 * Uses XMLHttpRequest, because `fetch` reports no upload progress and Trusted Types block
 * `DOMParser`. The bucket and key are in the query, because browsers collapse `..` in paths.
 */
export async function s3(method: string, options: S3Request = {}): Promise<S3Response> {
  const { bucket, key, versionId, link, query, signal, action, onProgress } = options;
  signal?.throwIfAborted();
  const xhr = new XMLHttpRequest();
  xhr.open(method, gatewayUrl(link, "s3", { bucket, key, versionId, ...query }));
  for (const [name, value] of Object.entries({ ...CSRF_HEADER, ...options.headers })) {
    // The gateway drops `Cache-Control`, because browsers set it themselves.
    xhr.setRequestHeader(name.replace(/^cache-control$/i, "x-sarsen-$&"), value);
  }
  if (onProgress) xhr.upload.onprogress = (event) => onProgress(event.loaded);
  const abort = () => xhr.abort();
  signal?.addEventListener("abort", abort);
  await new Promise((resolve) => {
    xhr.onloadend = resolve;
    xhr.send(options.body);
  });
  signal?.removeEventListener("abort", abort);
  signal?.throwIfAborted();
  if (xhr.status === 0) throw networkError();

  // Parsing an empty body would create an error document whose inline styles violate the CSP.
  const xml = xhr.responseText ? (xhr.responseXML?.documentElement ?? null) : null;
  // A long copy or completion sends status 200 early, and reports a failure in the body.
  const status = xhr.status === 200 && xml?.localName === "Error" ? 500 : xhr.status;
  if (status >= 300) {
    // The response to a HEAD request has no body.
    const error =
      xhr.getResponseHeader("x-minio-error-code") === "SlowDown"
        ? new ApiError(status, "SlowDown", "A rate limit or another limit on requests is reached.")
        : responseError(status, xhr.responseText, xml);
    if (method === "GET" && error.code === "NoSuchBucket") missingBucket.value = bucket;
    error.header = (name) => xhr.getResponseHeader(name);
    error.attempt = { action, bucket, key: key ?? query?.prefix?.toString() };
    throw error;
  }
  if (bucket === missingBucket.peek()) missingBucket.value = undefined;
  // A corrected setting is saved without a warning.
  if (method === "PUT" && key === undefined)
    serverWarning.value = xhr.getResponseHeader(WARNING_HEADER) ?? "";
  const lines = [...xhr.getAllResponseHeaders().matchAll(/^(.+?): (.*)$/gm)];
  const headers = Object.fromEntries(lines.map((match) => match.slice(1)));
  return { text: xhr.responseText, xml, headers, header: (name) => xhr.getResponseHeader(name) };
}

/** Reads a subresource of a bucket or object. `parse` gets no response if it is not set. */
export async function readSubresource<T>(
  request: S3Request,
  parse: (response?: S3Response) => T,
): Promise<Stored<T>> {
  try {
    const response = await s3("GET", request);
    return { value: parse(response), revision: response.header(REVISION_HEADER) ?? undefined };
  } catch (error) {
    const isUnset =
      error instanceof ApiError &&
      error.status === 404 &&
      !["NoSuchBucket", "NoSuchKey", "NoSuchVersion"].includes(error.code);
    if (!isUnset) throw error;
    return { value: parse(), revision: error.header?.(REVISION_HEADER) ?? undefined };
  }
}

/** Returns the document of a response. Throws if it is another one, such as a proxy's page. */
export function expectDocument({ xml }: S3Response, name: string): Element {
  if (xml?.localName === name) return xml;
  throw new ApiError(502, "InvalidResponse", `The response is not a valid ${name} document.`);
}
