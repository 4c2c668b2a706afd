// socket.io's Redis adapter: two servers, one on each node, see and reach each other's sockets.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";
import { consumer, eventually, producer } from "./support.js";

async function serve({ host, port }) {
  const publisher = createClient({ url: `redis://${host}:${port}` });
  const subscriber = publisher.duplicate();
  await Promise.all([publisher.connect(), subscriber.connect()]);
  const http = createServer().listen(0, "127.0.0.1");
  const io = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  await once(http, "listening");
  const visitor = connect(`http://127.0.0.1:${http.address().port}`);
  await once(visitor, "connect");
  return { io, visitor };
}

const [here, there] = await Promise.all([producer, consumer].map(serve));
for (const { io } of [here, there]) {
  await eventually("both servers", async () => (await io.of("/").adapter.serverCount()) === 2);
  const sockets = await io.timeout(60_000).fetchSockets();
  const expected = [here.visitor.id, there.visitor.id];
  assert.deepEqual(sockets.map((socket) => socket.id).sort(), expected.sort());
}

const news = once(there.visitor, "news");
here.io.emit("news", "hello");
assert.deepEqual(await news, ["hello"]);
process.exit(0);
