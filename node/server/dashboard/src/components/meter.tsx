// Labelled bars.

import type { Resources } from "../api/types";
import * as format from "../format";
import type { Tone } from "./badge";

interface MeterProps {
  label: string;
  value: number;
  max: number;
  text: string;
  tone?: Tone;
}

export function Meter({ label, value, max, text, tone }: MeterProps) {
  return (
    <div class="meter">
      <span>{label}</span>
      <span class="muted">{text}</span>
      <progress
        class={tone}
        aria-label={label}
        aria-valuetext={text}
        value={value}
        max={max || 1}
      />
    </div>
  );
}

/** How much of a capacity is reserved by tasks. */
export function CapacityMeters({ capacity, free }: { capacity: Resources; free: Resources }) {
  const meter = (label: string, key: keyof Resources, show: (value: number) => string) => {
    const max = capacity[key] ?? 0;
    const value = Math.max(0, max - (free[key] ?? 0));
    return <Meter label={label} value={value} max={max} text={`${show(value)} of ${show(max)}`} />;
  };
  return (
    <>
      {meter("CPU", "cpu_milli", format.cores)}
      {meter("Memory", "memory_bytes", format.bytes)}
      {!!capacity.gpus && meter("GPU", "gpus", format.number)}
    </>
  );
}
