import { useState } from "preact/hooks";
import type { MetricsHistory } from "../../api/schema";
import { formatBytes } from "../../format";

export interface ChartSpec {
  title: string;
  format: (value: number) => string;
  /** The first line is filled. `color` names a CSS variable. */
  lines: { name: string; label: string; color?: string; isDashed?: boolean }[];
}

/** Formats a count so that it fits the axis, such as "15.4M". */
export const formatNumber = (value: number) =>
  value.toLocaleString(undefined, { maximumSignificantDigits: 3, notation: "compact" });

/** The width and height of the SVG's coordinate system, which is stretched to fit. */
const EXTENT = 1000;

/** Rounds up to a value whose half is also a round number. */
function axisMaximum(peak: number, isBytes: boolean): number {
  if (isBytes) return 2 ** Math.ceil(Math.log2(Math.max(peak, 1024)));
  const magnitude = 10 ** Math.floor(Math.log10(peak || 1));
  return magnitude * ([1, 2, 4, 6].find((step) => step * magnitude >= peak) ?? 10);
}

/** Returns the SVG paths of a line, of the area below it, and of the lone values between gaps. */
function tracePaths(values: (number | null)[], maximum: number) {
  let [line, area, dots] = ["", "", ""];
  values.forEach((value, index) => {
    if (value === null) return;
    const x = (index / Math.max(1, values.length - 1)) * EXTENT;
    const point = `${x} ${EXTENT * (1 - value / maximum)}`;
    const [isFirst, isLast] = [values[index - 1] == null, values[index + 1] == null];
    line += `${isFirst ? `M${point}` : ""}L${point}`;
    if (isFirst && isLast) dots += `M${point}L${point}`;
    area += `${isFirst ? `M${x} ${EXTENT}` : ""}L${point}${isLast ? `V${EXTENT}Z` : ""}`;
  });
  return { line, area, dots };
}

/** A time series chart. Its legend shows the values under the pointer, or else the latest ones. */
export function Chart({
  spec: { title, format, lines },
  history,
  isDaily,
}: {
  spec: ChartSpec;
  history: Pick<MetricsHistory, "times" | "series">;
  /** Whether the times are the starts of days in UTC. */
  isDaily?: boolean;
}) {
  const [cursor, setCursor] = useState<number | undefined>(undefined);
  const last = history.times.length - 1;
  const series = lines.map(({ name, label, color = "accent", isDashed }) => ({
    label,
    dash: isDashed ? "chart-dashed" : undefined,
    values: history.series[name] ?? [],
    style: { color: `var(--${color})` },
  }));
  const peak = Math.max(0, ...series.flatMap(({ values }) => values.map(Number)));
  const maximum = axisMaximum(peak, format === formatBytes);
  const timeAt = (index: number, timeStyle: "short" | "medium") =>
    new Date(history.times[index]! * 1000).toLocaleString(
      undefined,
      isDaily ? { dateStyle: "medium", timeZone: "UTC" } : { timeStyle },
    );
  const moveCursor = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    setCursor(Math.round(last * Math.min(1, Math.max(0, (event.clientX - left) / width))));
  };
  return (
    <section class="chart" aria-label={title}>
      <div class="chart-header">
        <h2>{title}</h2>
        {series.map(({ label, values, style, dash }) => {
          const value =
            cursor === undefined ? values.findLast((value) => value !== null) : values[cursor];
          return (
            <span class="chart-legend">
              <i class={dash} style={style} /> <span class="muted">{label}</span>{" "}
              {value == null ? "–" : format(value)}
            </span>
          );
        })}
      </div>
      <div class="chart-y">
        {[1, 0.5, 0].map((share) => (
          <span>{format(maximum * share)}</span>
        ))}
      </div>
      <svg
        viewBox={`0 0 ${EXTENT} ${EXTENT}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`Peak: ${format(peak)}`}
        onPointerMove={moveCursor}
        onPointerLeave={() => setCursor(undefined)}
      >
        {[0, 0.5, 1].map((share) => (
          <path class="chart-grid" d={`M0 ${share * EXTENT}H${EXTENT}`} />
        ))}
        {series.map(({ values, style, dash }, index) => {
          const { line, area, dots } = tracePaths(values, maximum);
          // A secondary line that is always zero would only hide the axis and the first line.
          return (
            (index === 0 || values.some(Boolean)) && (
              <g class={dash} style={style}>
                {index === 0 && <path class="chart-area" d={area} />}
                <path class="chart-line" d={line} />
                {dots && <path class="chart-dots" d={dots} />}
              </g>
            )
          );
        })}
        {cursor !== undefined && (
          <path class="chart-cursor" d={`M${(cursor / (last || 1)) * EXTENT} 0V${EXTENT}`} />
        )}
      </svg>
      <div class="chart-x">
        <span>{timeAt(0, "short")}</span>
        {cursor === undefined ? (
          <span>{timeAt(last >> 1, "short")}</span>
        ) : (
          <strong>{timeAt(cursor, "medium")}</strong>
        )}
        <span>{timeAt(last, "short")}</span>
      </div>
    </section>
  );
}
