// Builds dist/, which the server embeds. With --check, fails if dist/ differs from the build.

import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";

process.chdir(import.meta.dirname);

/** The CSP forbids style elements and attributes. See src/terminal/constructed-style.ts. */
const XTERM_PATCHES = [
  { from: /createElement\("style"\)/g, to: 'createElement("constructed-style")', count: 3 },
  { from: /(\w+)\.setAttribute\("style",(`[^`]*`)\)/g, to: "$1.style.cssText=$2", count: 1 },
];

function patchXterm({ path }) {
  let contents = readFileSync(path, "utf8");
  for (const { from, to, count } of XTERM_PATCHES) {
    const found = contents.match(from)?.length ?? 0;
    if (found !== count) throw new Error(`xterm.js: ${found} matches of ${from}, not ${count}`);
    contents = contents.replace(from, to);
  }
  return { contents };
}

function licences(packages) {
  const texts = packages.map(
    (name) => `${name}\n\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8").trim()}`,
  );
  return `/*! Third-party licences\n\n${texts.join("\n\n")}\n*/`;
}

async function bundle(name, script, stylesheet, packages) {
  const { outputFiles } = await build({
    entryPoints: [script, stylesheet].map((path) => ({ in: path, out: name })),
    outdir: "dist",
    bundle: true,
    minify: true,
    format: "esm",
    target: ["es2022", "chrome116", "firefox124", "safari17.4"],
    footer: { js: licences(packages) },
    write: false,
    plugins: [{ name: "xterm", setup: (it) => it.onLoad({ filter: /\/xterm\.mjs$/ }, patchXterm) }],
  });
  return outputFiles.map((file) => [`dist/${basename(file.path)}`, file.text]);
}

const outputs = [
  ["dist/index.html", readFileSync("src/index.html", "utf8")],
  ...(await bundle("app", "src/main.tsx", "src/styles/app.css", ["preact"])),
  ...(await bundle("terminal", "src/terminal/index.ts", "src/terminal/terminal.css", [
    "@xterm/xterm",
    "@xterm/addon-fit",
  ])),
];

for (const [path, text] of outputs) {
  if (!process.argv.includes("--check")) {
    writeFileSync(path, text);
  } else if (readFileSync(path, "utf8") !== text) {
    console.error(`${path} is out of date; run \`npm run build\` and commit the result`);
    process.exitCode = 1;
  }
}
