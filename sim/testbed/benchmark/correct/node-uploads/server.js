import { createHash, randomUUID } from "node:crypto";
import { open, readFile, rename } from "node:fs/promises";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";

const directory = await open(".", "r");
let remaining = Number(process.env.MAX_UPLOADS ?? 1000);

async function store(data) {
  const hash = createHash("sha256").update(data).digest("hex");
  const temporary = `${randomUUID()}.part`;
  const file = await open(temporary, "wx");
  await file.writeFile(data).then(() => file.sync()).finally(() => file.close());
  await rename(temporary, `${hash}.blob`);
  await directory.sync();
  if (--remaining === 0) drain();
  return hash;
}

// Stops accepting connections, and gives the requests in progress three seconds.
function drain() {
  server.close(() => process.exit(0));
  setTimeout(() => process.exit(0), 3000);
}

const server = createServer(async (request, response) => {
  try {
    const hash = /^\/files\/([0-9a-f]{64})$/.exec(request.url)?.[1];
    if (request.method === "POST") response.end(await store(await buffer(request)));
    else if (hash) response.end(await readFile(`${hash}.blob`));
    else response.writeHead(request.url === "/health" ? 204 : 404).end();
  } catch (error) {
    console.error(error.message);
    response.writeHead(error.code === "ENOENT" ? 404 : 500).end();
  }
}).listen(3000, "0.0.0.0");
process.on("SIGTERM", drain);
