// Builds the compressed files in dist/, which the node embeds. With --check, only compares them with the sources.
// Files are compared after decompression, because the output of gzip depends on the version of zlib.

import fs from "node:fs";
import { gunzipSync, gzipSync } from "node:zlib";
import { build } from "vite";

const BYTES_MAX = 400_000;

const { output } = await build({
  configFile: false,
  logLevel: "error",
  build: {
    write: false,
    cssCodeSplit: false,
    // The first versions with light-dark().
    cssTarget: ["chrome123", "firefox120", "safari17.5"],
    license: { fileName: "licenses.txt" },
    rolldownOptions: { input: "src/main.tsx", output: { entryFileNames: "app.js", assetFileNames: "app[extname]" } },
  },
});
const files = [
  ...output.map((file) => [file.fileName, Buffer.from(file.code ?? file.source)]),
  ...fs.readdirSync("static").map((name) => [name, fs.readFileSync(`static/${name}`)]),
];

fs.mkdirSync("dist", { recursive: true });
let total = 0;
for (const [name, content] of files) {
  const path = `dist/${name}.gz`;
  if (!fs.existsSync(path) || !gunzipSync(fs.readFileSync(path)).equals(content)) {
    if (process.argv.includes("--check")) throw new Error(`${path} is out of date. Run "npm run build" and commit it.`);
    fs.writeFileSync(path, gzipSync(content, { level: 9 }));
  }
  total += fs.statSync(path).size;
}
console.log(`dist/ has ${total} bytes`);
if (total > BYTES_MAX) throw new Error(`at most ${BYTES_MAX} bytes are allowed`);
