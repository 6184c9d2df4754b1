// A server stores uploads. An upload may fail, but must then leave no partial file.
const http = require("http");
const multer = require("multer");

const upload = multer({ dest: "uploads" }).single("file");

function handle(request, response) {
  upload(request, response, (error) => response.writeHead(error ? 400 : 200).end(`${error ?? "stored"}\n`));
}

http.createServer(handle).setTimeout(5000).listen(8000);
