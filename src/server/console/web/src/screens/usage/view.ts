/** The state of the usage page, which is kept in its URL. */
import type { UsageRow } from "../../api/schema";
import { visible } from "../../format";
import { href, route } from "../../router";

const RETAINED_MONTHS = 13;

export interface View {
  /** `YYYY-MM`, or absent for the server's current month. */
  month?: string;
  by: string;
  /** The only tag key of a report by tag. */
  tag?: string;
  /** Whether the charts cover the whole history instead of the month. */
  all?: string;
  /** The row that the charts show. */
  name?: string;
  value?: string;
  id?: string;
}

export function currentView(): View {
  const { month, by = "bucket", tag, all, name, value, id } = route.value.query;
  return { month, by, tag, all, name, value, id };
}

/** Returns the URL of the current view with some changes. */
export function viewHref(changes: Partial<View>): string {
  return href("usage", { ...currentView(), ...changes });
}

export const NO_ROW = { name: undefined, value: undefined, id: undefined };

/** Returns the months that are kept, newest first, as `YYYY-MM`. */
export function retainedMonths(): string[] {
  const now = new Date();
  return Array.from({ length: RETAINED_MONTHS + 1 }, (_, age) =>
    new Date(Date.UTC(now.getUTCFullYear(), now.getUTCMonth() - age)).toISOString().slice(0, 7),
  );
}

export function rowLabel(by: string, { name, value }: Pick<UsageRow, "name" | "value">): string {
  if (by !== "tag") return visible(name);
  return visible(value == null ? `(without ${name})` : `${name}=${value}`);
}
