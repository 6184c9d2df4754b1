// A service queues jobs and processes them. Jobs may be lost in an outage, but the worker must resume after it.
const fs = require("fs");
const { Queue, Worker } = require("bullmq");

const connection = { host: "server", keepAlive: 5000 };
const report = (error) => console.log("error:", error.message);

const queue = new Queue("jobs", { connection }).on("error", report);
new Worker("jobs", async (job) => fs.writeFileSync("progress", job.id), { connection }).on("error", report);
setInterval(() => queue.add("job", {}, { removeOnComplete: true }).catch(report), 200);
