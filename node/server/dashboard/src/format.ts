// Turns API values into text.

import type { Resources } from "./api/types";

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const DATE_TIME = new Intl.DateTimeFormat(undefined, {
  dateStyle: "medium",
  timeStyle: "medium",
  hourCycle: "h23",
});

export function number(value: number, maximumFractionDigits = 0): string {
  return value.toLocaleString("en", { maximumFractionDigits });
}

export function count(value: number, noun: string): string {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function bytes(value: number): string {
  const exponent = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  return `${number(value / 1024 ** exponent, 1)} ${BYTE_UNITS[exponent]}`;
}

export function cores(milli: number): string {
  return number(milli / 1000, 3);
}

export function resources({ cpu_milli, memory_bytes, gpus }: Resources): string {
  const parts = [`${cores(cpu_milli)} CPU`, bytes(memory_bytes)];
  return (gpus ? [...parts, count(gpus, "GPU")] : parts).join(", ");
}

export function duration(milliseconds: number): string {
  const seconds = Math.max(0, Math.floor(milliseconds / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86_400)} d`;
}

export function ago(time: number): string {
  return `${duration(Date.now() - time)} ago`;
}

export function clock(time: number): string {
  return TIME.format(time);
}

export function dateTime(time: number): string {
  return DATE_TIME.format(time);
}

export function dateAndAge(time: number): string {
  return `${dateTime(time)} (${ago(time)})`;
}

export function qualifiedName({ namespace, name }: { namespace: string; name: string }): string {
  return namespace && namespace !== "default" ? `${namespace}/${name}` : name;
}

export function value(json: unknown): string {
  return typeof json === "string" ? json : JSON.stringify(json);
}
