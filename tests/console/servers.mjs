// Helper servers for the browser journeys: a proxy, a schema registry, and a third-party site.
import { createServer, request } from "node:http";

const PREFIX = "/tools/kafka";
const SCHEMAS = {
  "/api/schemas/ids/1": {
    schema: JSON.stringify({ type: "record", name: "test", fields: [{ name: "a", type: "long" }, { name: "b", type: "string" }] }),
  },
  "/api/schemas/ids/2": {
    schemaType: "PROTOBUF",
    schema: 'syntax = "proto3"; import "shop/one.proto"; message Other {} message Test3 { Test1 c = 3; }',
    references: [{ name: "shop/one.proto", subject: "shop/one", version: 4 }],
  },
  "/api/subjects/shop%2Fone/versions/4": { schemaType: "PROTOBUF", schema: 'syntax = "proto3"; message Test1 { int32 a = 1; }' },
};

/**
 * @param {import("node:http").RequestListener} handle
 * @returns {Promise<string>} the URL of a server that stops with this process
 */
function serve(handle, port = 0) {
  const server = createServer(handle).unref();
  return new Promise((ready) => server.listen(port, "127.0.0.1", () => ready(`http://127.0.0.1:${server.address().port}`)));
}

/**
 * Serves the console only under a path prefix, as an ingress does.
 * @param {string} address of the console
 */
export async function proxy(address) {
  const url = await serve((asked, answer) => {
    if (!asked.url.startsWith(`${PREFIX}/`)) return answer.writeHead(404).end();
    const options = { method: asked.method, headers: asked.headers, agent: false };
    const forwarded = request(`http://${address}${asked.url.slice(PREFIX.length)}`, options, (found) => {
      found.pipe(answer.writeHead(found.statusCode, found.headers));
    });
    asked.pipe(forwarded.on("error", () => answer.destroy()));
  });
  return `${url}${PREFIX}/`;
}

/** @param {number} port */
export function registry(port) {
  return serve((asked, answer) => {
    if (asked.headers.authorization !== `Basic ${btoa("key:se/cret")}`) return answer.writeHead(401).end();
    answer.writeHead(asked.url in SCHEMAS ? 200 : 404).end(JSON.stringify(SCHEMAS[asked.url]));
  }, port);
}

/** Serves a third-party site. Another port on the same host is the hardest case, because the browser still sends the cookie. */
export function foreignSite() {
  return serve((_, answer) => answer.writeHead(200, { "content-type": "text/html" }).end("<title>foreign</title>"));
}
