import type { Finding } from "../../api/schema";
import { controlService } from "../../api/service";
import { formatSentence, plural } from "../../format";
import { manualUrl } from "../../manual";
import { allowedTabs } from "../../navigation";
import { screenOf } from "../../remedies";
import { href } from "../../router";
import { may } from "../../session";
import { Button, Notice, runAction } from "../../ui";
import "./findings.css";

const TONES = { critical: "danger", warning: "warning", notice: "info" } as const;
/** The number of checks whose findings are shown without a click. */
const MAX_EXPANDED = 3;

export function isFreeze(finding: Finding): boolean {
  return finding.check === "frozen";
}

export function unfreeze(): Promise<void> {
  return runAction(() => controlService("unfreeze"), "S3 requests resumed");
}

function ScreenLink({ path = "" }: { path?: string }) {
  const [section = "", id] = path.split("/");
  const tab = allowedTabs(section).find((it) => it.id === id);
  return tab ? (
    <>
      <a href={href(path)}>Open {tab.label}</a>
      {" · "}
    </>
  ) : null;
}

/** Shows the advisor's findings by check. Notices, and the end of a long list, are collapsed. */
export function Findings({ findings }: { findings: Finding[] }) {
  if (findings.length === 0) return null;
  const checks = findings.filter(({ check }, index) => check !== findings[index - 1]?.check);
  const expanded = checks.filter(
    ({ severity }, index) =>
      severity === "critical" || (severity === "warning" && index < MAX_EXPANDED),
  );
  const collapsed = checks.slice(expanded.length);
  const noun = collapsed[0]?.severity === "notice" ? "notice" : "more finding";
  const renderCheck = (first: Finding) => (
    <Notice
      key={first.check}
      tone={TONES[first.severity]}
      actions={
        isFreeze(first) &&
        may("admin:ServiceFreeze") && <Button onClick={unfreeze}>Unfreeze</Button>
      }
    >
      {findings
        .filter(({ check }) => check === first.check)
        .map(({ message }) => (
          <strong key={message} class="notice-title">
            {formatSentence(message)}
          </strong>
        ))}
      <p>
        {first.remedy.split("`").map((part, index) => (index % 2 ? <code>{part}</code> : part))}
      </p>
      <p class="small">
        <ScreenLink path={screenOf(first.remedy)} />
        <a href={manualUrl(first.manual)} target="_blank">
          Read more in the manual
        </a>
      </p>
    </Notice>
  );
  return (
    <section class="findings" aria-label="Findings">
      {expanded.map(renderCheck)}
      {collapsed.length > 0 && (
        <details>
          <summary class="muted">{plural(collapsed.length, noun)}</summary>
          <div class="findings">{collapsed.map(renderCheck)}</div>
        </details>
      )}
    </section>
  );
}
