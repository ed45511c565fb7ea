/** Hash routing, which works under any sub-path without configuration. */
import { signal } from "@preact/signals";
import { hasUnsubmittedInput } from "./unsaved";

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

/** Returns the URL of a view. Names that users choose belong in the query, not in the path. */
export function href(path: string, query?: QueryParameters): string {
  return `#/${path}${encodeQuery(query).replaceAll("%2F", "/")}`;
}

let shownUrl = location.href;
let requested: { url: string; isGuarded: boolean } | undefined;
const userNavigationListeners: (() => void)[] = [];

/** Whether the URL has changed, but the old view stays until the user decides on its input. */
export const isNavigationHeld = signal(false);

addEventListener("hashchange", () => {
  if (requested?.url !== location.href) requested = undefined;
  if (requested?.isGuarded === false || !hasUnsubmittedInput()) completeNavigation();
  else isNavigationHeld.value = location.href !== shownUrl;
});

/** Shows the view of the current URL. */
export function completeNavigation(): void {
  isNavigationHeld.value = false;
  shownUrl = location.href;
  route.value = parseLocation();
  if (!requested) for (const listener of userNavigationListeners) listener();
}

/** Returns to the URL of the view that is shown, if a navigation is held. */
export function cancelNavigation(): void {
  if (!isNavigationHeld.value) return;
  isNavigationHeld.value = false;
  requested = undefined;
  // Replacing the entry would remove the view that the Back button has led to.
  history.pushState(null, "", shownUrl);
}

/** Calls `listener` when a link or the browser, rather than `navigate`, changes the view. */
export function onUserNavigation(listener: () => void): void {
  userNavigationListeners.push(listener);
}

/**
 * Opens a URL that `href` returned. With `replace`, adds no history entry.
 *
 * Asks first if a form has unsaved input. Clear `isGuarded` if that input stays or is obsolete.
 */
export function navigate(url: string, { replace = false, isGuarded = true } = {}): void {
  if (replace) location.replace(url);
  else location.hash = url;
  requested = { url: location.href, isGuarded };
}
