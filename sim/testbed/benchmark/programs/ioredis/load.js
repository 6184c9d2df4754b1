// Tasks share one connection for transactions and single commands. A command may fail, but must never get another one's reply.
const Redis = require("ioredis");

const redis = new Redis(6379, "server");
redis.on("error", (error) => console.log("disconnected:", error.message));
let replies = 0;

function expect(reply, value) {
  if (reply !== value) throw new Error(`wrong reply: ${JSON.stringify(reply)} instead of ${value}`);
  replies++;
}

async function task(key) {
  for (let round = 0; round < 20; round++) {
    const value = `${key}-${round}`;
    await redis.multi().set(key, value).get(key).exec().then((results) => expect(results?.[1]?.[1], value), () => {});
    await redis.echo(value).then((reply) => expect(reply, value), () => {});
  }
}

Promise.all(["a", "b", "c", "d"].map(task)).then(() => {
  console.log(replies, "replies");
  redis.disconnect();
});
