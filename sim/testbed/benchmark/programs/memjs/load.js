// A service writes to a cache and reads from it. Requests may fail in an outage, but must succeed again after it.
const fs = require("fs");
const { Client } = require("memjs");

const cache = Client.create("server:11211");

async function request(key) {
  await cache.set(key, key, { expires: 600 });
  const { value } = await cache.get(key);
  if (String(value) === key) fs.writeFileSync("progress", key);
}

setInterval(() => request(String(Date.now())).catch((error) => console.log("error:", error.message)), 200);
