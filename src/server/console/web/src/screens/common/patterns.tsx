/** Catches values that the server accepts, but that match nothing that their author means. */
import { useState } from "preact/hooks";
import { visible } from "../../format";
import { TextField } from "../../ui";

interface KeyFieldProps {
  label: string;
  value: string;
  onChange: (value: string) => void;
  hint?: string;
  placeholder?: string;
  disabled?: boolean;
  /** Whether `*` is a wildcard in this field. */
  hasWildcards?: boolean;
}

/** A field for a key or a prefix. It accepts its first value, which another client may have set. */
export function KeyField({ hasWildcards, ...field }: KeyFieldProps) {
  const { value } = field;
  const [first] = useState(value);
  let problem: string | undefined;
  if (value.startsWith("/")) problem = "Remove the leading slash: a key is not a path.";
  else if (!hasWildcards && /(^|\/)\*|\*$/.test(value))
    problem = "Remove the asterisk: it is not a wildcard here.";
  return <TextField {...field} problem={value === first ? undefined : problem} />;
}

/** Returns whether a browser can send an origin that matches a pattern. */
function canMatchOrigin(pattern: string): boolean {
  if (!pattern.includes("://"))
    return pattern === "null" || (pattern.includes("*") && !pattern.endsWith("/"));
  return !/:\/\/.*[/#]|^http:.*:80$|^https:.*:443$/.test(pattern);
}

/** Describes the first of some origins, separated by commas, that matches no request. */
export function originProblem(list: string): string | undefined {
  const origins = list.split(",").map((origin) => origin.trim());
  const wrong = origins.find((origin) => origin && !canMatchOrigin(origin));
  return (
    wrong &&
    `${visible(wrong)} matches no request. Use the form https://example.org, without a path, a final slash or the default port.`
  );
}
