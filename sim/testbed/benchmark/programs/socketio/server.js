const { Server } = require("socket.io");

const server = new Server(8000, { pingInterval: 2000, pingTimeout: 2000, serveClient: false });
server.on("connection", (socket) => socket.on("double", (number, reply) => reply(2 * number)));
