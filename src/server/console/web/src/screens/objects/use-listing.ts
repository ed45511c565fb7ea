import { useMemo, useState } from "preact/hooks";
import type { Entry, ListPage } from "../../api/listing";
import { type Query, useQuery } from "../../ui";

/** A reload restores at most this many pages. The rest load again on demand. */
export const MAX_RELOADED_PAGES = 10;

export interface Listing extends ListPage {
  /** The number of entries that the server returned, before filtering. */
  scanned: number;
  pageCount: number;
  /** Why the next page failed to load. */
  error?: unknown;
  /** Appends the next pages, unless one is already loading. */
  loadMore: (pageCount?: number) => Promise<void>;
}

/** Loads the first page of a listing, and further pages on demand. Folders come first. */
export function useListing(
  list: (signal: AbortSignal) => AsyncGenerator<ListPage, void>,
  dependencies: unknown[],
  filter: (entry: Entry) => boolean = () => true,
): Query<Listing> {
  const [, rerender] = useState({});
  const previous = useMemo<{ listing?: Listing }>(() => ({}), dependencies);

  const query = useQuery(async (signal) => {
    const pages = list(signal);
    const listing: Listing = { entries: [], truncated: true, scanned: 0, pageCount: 0, loadMore };
    let busy = false;

    async function appendPage() {
      const { entries = [], truncated = false } = (await pages.next()).value ?? {};
      listing.entries = listing.entries
        .concat(entries.filter(filter))
        .sort((a, b) => Number(b.kind === "folder") - Number(a.kind === "folder"));
      listing.truncated = truncated;
      listing.scanned += entries.length;
      listing.pageCount++;
    }

    async function loadMore(pageCount = 1) {
      if (busy || !listing.truncated) return;
      busy = true;
      try {
        for (let left = pageCount; left > 0 && listing.truncated; left--) await appendPage();
        busy = false;
      } catch (error) {
        // The generator has ended, so the listing stays busy until it is reloaded.
        if (!signal.aborted) listing.error = error;
      }
      rerender({});
    }

    const wanted = Math.min(previous.listing?.pageCount ?? 1, MAX_RELOADED_PAGES);
    while (listing.truncated && listing.pageCount < wanted) await appendPage();
    return (previous.listing = listing);
  }, dependencies);

  return {
    ...query,
    data: query.data && { ...query.data },
    error: query.error ?? query.data?.error,
  };
}
