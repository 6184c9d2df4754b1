// A script downloads a file several times. Each download must end with the whole file or with an error.
const assert = require("assert");
const http = require("http");
const fetch = require("node-fetch");

const agent = new http.Agent({ keepAlive: true });
let finished = 0;

async function main() {
  for (; finished < 5; finished++) {
    const download = fetch("http://server:8000/file", { agent }).then((response) => response.buffer());
    await download.then((body) => assert.equal(body.length, 1000000), (error) => console.log(error.message));
  }
  console.log("done");
}

process.on("beforeExit", () => assert.equal(finished, 5, `download ${finished} neither succeeded nor failed`));
main();
