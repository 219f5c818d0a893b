// Converts between variables and `NAME=value` lines. Values are literal unless they are quoted.

import { InputError } from "./api/client";

export type Variables = Record<string, string>;

function unquote(value: string): string {
  if (/^'.*'$/.test(value)) return value.slice(1, -1);
  return /^".*"$/.test(value) ? JSON.parse(value) : value;
}

export function parseVariables(text: string): Variables {
  const entries = text.split("\n").flatMap((raw, index) => {
    const line = raw.trim();
    if (!line || line.startsWith("#")) return [];
    // The line may hold a password, so errors do not quote it.
    const invalid = (why: string) => new InputError(`invalid variable on line ${index + 1}`, why);
    const [, name, value = ""] = /^(?:export\s+)?([^=]+?)\s*=\s*(.*)$/s.exec(line) ?? [];
    if (!name) throw invalid("write NAME=value");
    try {
      return [[name, unquote(value)]];
    } catch {
      throw invalid("a value in double quotes must be a JSON string");
    }
  });
  return Object.fromEntries(entries);
}

export function formatVariables(variables: Variables): string {
  const quote = (value: string) =>
    /^["'\s]|\s$|[\r\n]/.test(value) ? JSON.stringify(value) : value;
  return Object.entries(variables)
    .map(([name, value]) => `${name}=${quote(value)}`)
    .join("\n");
}
