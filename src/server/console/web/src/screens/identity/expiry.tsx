import { plural } from "../../format";
import { session } from "../../session";
import { Select } from "../../ui";

const DAY_SECS = 86_400;
const LIFETIME_DAYS = [1, 7, 30, 90, 180];

/** Converts the value of an `ExpiryField` for the admin API, where the Unix epoch means never. */
export function expirationOf(days: string): string | undefined {
  if (!days) return undefined;
  return new Date(days === "never" ? 0 : Date.now() + Number(days) * DAY_SECS * 1000).toISOString();
}

/** Selects the lifetime of an access key in days. An empty value leaves it to the server. */
export function ExpiryField({
  isEdit,
  ...field
}: {
  isEdit?: boolean;
  value: string;
  onChange: (days: string) => void;
}) {
  // The keys of OIDC users always expire, by default after the longest allowed time.
  const daysMax =
    session.value?.provider === "openid" ? session.value.keyLifetimeMaxSecs / DAY_SECS : Infinity;
  const describe = (days: number) => (days === Infinity ? "Never" : `In ${plural(days, "day")}`);
  const options = [
    { value: "", label: isEdit ? "Unchanged" : describe(daysMax) },
    ...LIFETIME_DAYS.filter((days) => days < daysMax).map((days) => ({
      value: String(days),
      label: describe(days),
    })),
    ...(isEdit && daysMax === Infinity ? [{ value: "never", label: "Never" }] : []),
  ];
  return <Select label="Expires" options={options} {...field} />;
}
