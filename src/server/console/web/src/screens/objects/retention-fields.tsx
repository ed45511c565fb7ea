/** The inputs of a retention, for a version or as the default of a bucket. */
import { periodEnd, type RetentionRule } from "../../api/lock";
import { formatDate } from "../../format";
import { session } from "../../session";
import { Notice, Select, TextField } from "../../ui";

export const MODE_NAMES: Record<string, string> = {
  "": "None",
  GOVERNANCE: "Governance",
  COMPLIANCE: "Compliance",
};
const MODES = Object.entries(MODE_NAMES).map(([value, label]) => ({ value, label }));
const UNITS = ["Days", "Years"].map((value) => ({ value, label: value }));

/** Returns the arguments of `sarsen retention` that apply a rule. */
export function retentionWords({ mode, count, unit }: RetentionRule): string[] {
  return mode ? ["set", mode.toLowerCase(), count + (unit === "Years" ? "y" : "d")] : ["clear"];
}

/** Returns the word to type before saving a retention that cannot be undone. */
export function confirmationWord({ mode }: RetentionRule): string | undefined {
  return mode === "COMPLIANCE" ? "compliance" : undefined;
}

export function RetentionFields({
  rule,
  onChange,
}: {
  rule: RetentionRule;
  onChange: (rule: RetentionRule) => void;
}) {
  const maximum = session.value?.maxRetention;
  const end = Number(rule.count) > 0 && formatDate(periodEnd(rule));
  const bind = (name: keyof RetentionRule) => ({
    value: rule[name],
    onChange: (value: string) => onChange({ ...rule, [name]: value }),
  });
  return (
    <>
      <Select label="Retention mode" options={MODES} {...bind("mode")} />
      {rule.mode && (
        <>
          <TextField
            label="Retention period"
            hint={maximum ? `This deployment allows at most ${maximum}.` : undefined}
            type="number"
            required
            min={1}
            max={rule.unit === "Years" ? 100 : 36500}
            {...bind("count")}
          />
          <Select label="Period unit" options={UNITS} {...bind("unit")} />
          {end && (
            <p role="status">
              A period that begins now ends on <strong>{end}</strong>.
            </p>
          )}
        </>
      )}
      {rule.mode === "GOVERNANCE" && (
        <p class="muted">Only users who may bypass governance can delete a version early.</p>
      )}
      {rule.mode === "COMPLIANCE" && (
        <Notice tone="warning">
          No one, including root, can delete a version or shorten its retention until the period
          ends.
        </Notice>
      )}
    </>
  );
}
