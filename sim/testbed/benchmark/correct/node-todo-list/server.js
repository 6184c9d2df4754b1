const fs = require("node:fs");
const http = require("node:http");

const FILE = "items.json";
const directory = fs.openSync(".", "r");
const items = new Set(fs.existsSync(FILE) ? JSON.parse(fs.readFileSync(FILE, "utf8")) : []);

// An error here ends the process, which then starts again from the file.
function save() {
  const file = fs.openSync(`${FILE}.tmp`, "w");
  fs.writeFileSync(file, JSON.stringify([...items]));
  fs.fsyncSync(file);
  fs.closeSync(file);
  fs.renameSync(`${FILE}.tmp`, FILE);
  fs.fsyncSync(directory);
}

http
  .createServer((request, response) => {
    const name = /^\/items\/([\w-]+)$/.exec(request.url)?.[1];
    if (request.method === "PUT" && name) {
      items.add(name);
      save();
      response.writeHead(204).end();
    } else if (request.method === "GET" && request.url === "/items") {
      response.end(JSON.stringify([...items]));
    } else {
      response.writeHead(404).end();
    }
  })
  .listen(process.env.PORT ?? 3000, "0.0.0.0");
