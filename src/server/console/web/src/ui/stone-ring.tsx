import type { Tone } from "./feedback";

export type Stone = Tone | "missing";

const OUTER_RADIUS = 46;
const INNER_RADIUS = 32;
/** Half of the space between two stones, in units of the view box. */
const HALF_GAP = 4.5;

/** Returns the outline of one of `count` ring segments, centred at twelve o'clock. */
function stoneOutline(count: number): string {
  const arc = (radius: number, clockwise: boolean) => {
    const half = Math.max(0.01, Math.PI / count - HALF_GAP / radius);
    const x = radius * Math.sin(half) * (clockwise ? 1 : -1);
    const y = -radius * Math.cos(half);
    return `${-x} ${y} A ${radius} ${radius} 0 ${Number(count === 1)} ${Number(clockwise)} ${x} ${y}`;
  };
  return `M ${arc(OUTER_RADIUS, true)} L ${arc(INNER_RADIUS, false)} Z`;
}

/** Draws an erasure set as a ring with one stone for each drive. A lost drive leaves a gap. */
export function StoneRing({
  stones,
  size = 64,
  label,
}: {
  stones: Stone[];
  size?: number;
  label?: string;
}) {
  const outline = stoneOutline(stones.length);
  return (
    <svg
      class="stone-ring"
      width={size}
      height={size}
      viewBox="-50 -50 100 100"
      role="img"
      aria-label={label}
      aria-hidden={!label}
    >
      {stones.map((stone, index) => (
        <path
          class={`tone-${stone}`}
          d={outline}
          transform={`rotate(${(360 * index) / stones.length})`}
        />
      ))}
    </svg>
  );
}

export function Logo({ size = 24 }: { size?: number }) {
  return <StoneRing stones={Array<Stone>(7).fill("info")} size={size} />;
}
