const fs = require("fs");
const http = require("http");
const { pipeline } = require("stream");

http.createServer((_, response) => pipeline(fs.createReadStream("file"), response, () => {})).listen(8000);
