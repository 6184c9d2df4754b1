// A service publishes events and subscribes to them. Events may be lost in an outage, but must arrive again after it.
const fs = require("fs");
const { createClient } = require("@node-redis/client");

const report = (error) => console.log("error:", error.message);

async function connect() {
  const client = createClient({ url: "redis://server" }).on("error", report);
  await client.connect();
  return client;
}

Promise.all([connect(), connect()]).then(async ([publisher, subscriber]) => {
  await subscriber.subscribe("events", (event) => fs.writeFileSync("progress", event));
  setInterval(() => publisher.publish("events", String(Date.now())).catch(report), 200);
});
