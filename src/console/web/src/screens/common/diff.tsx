import { visible } from "../../format";
import "./common.css";

interface DiffLine {
  sign: " " | "-" | "+";
  text: string;
}

/** Compares two lists of lines by their longest common subsequence. */
function diffLines(before: string[], after: string[]): DiffLine[] {
  const width = after.length + 1;
  const lengths = new Uint16Array((before.length + 1) * width);
  const common = (i: number, j: number) => lengths[i * width + j] ?? 0;
  for (let i = before.length - 1; i >= 0; i--) {
    for (let j = after.length - 1; j >= 0; j--) {
      lengths[i * width + j] =
        before[i] === after[j]
          ? common(i + 1, j + 1) + 1
          : Math.max(common(i + 1, j), common(i, j + 1));
    }
  }
  const lines: DiffLine[] = [];
  for (let i = 0, j = 0; i < before.length || j < after.length;) {
    if (before[i] === after[j]) {
      lines.push({ sign: " ", text: before[i++]! });
      j++;
    } else if (i < before.length && (j === after.length || common(i + 1, j) >= common(i, j + 1))) {
      lines.push({ sign: "-", text: before[i++]! });
    } else {
      lines.push({ sign: "+", text: after[j++]! });
    }
  }
  return lines;
}

/** Shows the lines that a change adds and removes. */
export function Diff({ before, after }: { before: string; after: string }) {
  if (before === after) return <p class="muted">No changes.</p>;
  const split = (text: string) => (text ? text.split("\n") : []);
  return (
    <pre class="diff" role="group" aria-label="Changes" tabIndex={0}>
      {diffLines(split(before), split(after)).map(({ sign, text }) => {
        const Line = sign === "+" ? "ins" : sign === "-" ? "del" : "span";
        return <Line>{`${sign} ${visible(text)}`}</Line>;
      })}
    </pre>
  );
}
