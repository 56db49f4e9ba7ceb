// Serves dist/ in front of a running node, so that a change of the pages needs no new build of the node.
// Usage: npm run serve -- [URL of the node] [port]

import fs from "node:fs";
import http from "node:http";

const [node = "http://127.0.0.1:9090", port = "9091"] = process.argv.slice(2);
const TYPES = { js: "text/javascript", css: "text/css" };

function answer(request, response) {
  const [, name, extension] = /\/assets\/((?:app|theme)\.(js|css))$/.exec(request.url) ?? [];
  if (name) {
    response.writeHead(200, { "Content-Type": TYPES[extension], "Content-Encoding": "gzip" });
    return response.end(fs.readFileSync(`dist/${name}.gz`));
  }
  const { url: path, method, headers } = request;
  const forward = http.request(node, { path, method, headers }, (reply) =>
    reply.pipe(response.writeHead(reply.statusCode, reply.headers)),
  );
  request.pipe(forward).on("error", () => response.destroy());
  response.on("close", () => forward.destroy());
}

http.createServer(answer).listen(port, "127.0.0.1", () => console.log(`http://127.0.0.1:${port}`));
