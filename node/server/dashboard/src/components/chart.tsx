// A line chart of recent samples.

export interface Series {
  name: string;
  points: { time: number; value: number }[];
}

interface ChartProps {
  title: string;
  series: Series[];
  /** The top of the axis is this value times a power of two. */
  unit: number;
  show: (value: number) => string;
}

const SPAN_MIN_MS = 30_000;

export function Chart({ title, series, unit, show }: ChartProps) {
  const points = series.flatMap((it) => it.points);
  const peak = Math.max(unit, ...points.map((point) => point.value * 1.1));
  const top = unit * 2 ** Math.ceil(Math.log2(peak / unit));
  const end = Math.max(0, ...points.map((point) => point.time));
  const span = Math.max(SPAN_MIN_MS, ...points.map((point) => end - point.time));
  const coordinates = ({ time, value }: Series["points"][number]) =>
    `${100 - ((end - time) / span) * 100},${100 - (value / top) * 100}`;

  return (
    <figure class="card chart">
      <figcaption>{title}</figcaption>
      <div class="plot">
        <div class="axis vertical" aria-hidden="true">
          <span>{show(top)}</span>
          <span>{show(top / 2)}</span>
          <span>0</span>
        </div>
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          <path d="M0 0H100M0 50H100M0 100H100" />
          {series.map(({ name, points }, index) => (
            <polyline
              key={name}
              class={`series-${index}`}
              // Repeating the last point makes a single sample visible.
              points={[...points, ...points.slice(-1)].map(coordinates).join(" ")}
            />
          ))}
        </svg>
        <div class="axis horizontal" aria-hidden="true">
          <span>{Math.round(span / 1000)} s ago</span>
          <span>now</span>
        </div>
      </div>
      <ul class="legend">
        {series.map(({ name, points }, index) => {
          const last = points.at(-1);
          return (
            <li key={name} class={`series-${index}`} data-samples={points.length}>
              {name} <span class="muted">{last ? show(last.value) : "no data"}</span>
            </li>
          );
        })}
      </ul>
    </figure>
  );
}
