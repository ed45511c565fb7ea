/** Hash routing, which works under any sub-path without configuration. */
import { signal } from "@preact/signals";

export interface Route {
  path: string[];
  query: Record<string, string | undefined>;
}

export type QueryParameters = Record<
  string,
  string | number | boolean | string[] | null | undefined
>;

/** Encodes a query string with its leading `?`. Omits absent values and repeats arrays. */
export function encodeQuery(query: QueryParameters = {}): string {
  const pairs = Object.entries(query).flatMap(([name, values]) =>
    [values ?? []]
      .flat()
      .map((value) => `${encodeURIComponent(name)}=${encodeURIComponent(value)}`),
  );
  return pairs.length ? `?${pairs.join("&")}` : "";
}

function parseLocation(): Route {
  const [path = "", ...query] = location.hash.slice(1).split("?");
  return {
    path: path.split("/").filter(Boolean),
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
  };
}

export const route = signal(parseLocation());
addEventListener("hashchange", () => (route.value = parseLocation()));

/** Returns the URL of a view. Names that users choose belong in the query, not in the path. */
export function href(path: string, query?: QueryParameters): string {
  return `#/${path}${encodeQuery(query).replaceAll("%2F", "/")}`;
}

let requestedUrl = "";

/** Calls `listener` when a link or the browser, rather than `navigate`, changes the view. */
export function onUserNavigation(listener: () => void): void {
  addEventListener("hashchange", () => {
    if (location.href === requestedUrl) return;
    requestedUrl = "";
    listener();
  });
}

/** Opens a URL that `href` returned. With `replace`, adds no history entry. */
export function navigate(url: string, { replace = false } = {}): void {
  if (replace) location.replace(url);
  else location.hash = url;
  requestedUrl = location.href;
}
