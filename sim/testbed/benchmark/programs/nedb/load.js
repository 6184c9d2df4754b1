// Opens a database and records a visit. A crash may lose the latest visits, but not the users that were stored long before.
const Datastore = require("nedb");

const db = new Datastore({ filename: "app.db", autoload: true });
const users = Array.from({ length: 200 }, (_, user) => ({ kind: "user", user }));

function done(error) {
  if (error) throw error;
  console.log("done");
}

const commands = {
  create: () => db.insert(users, done),
  add: () => db.insert({ kind: "visit", time: Date.now() }, done),
  check: () => db.count({ kind: "user" }, (error, count) => done(error || (count !== 200 && new Error(`lost data: ${count} of 200 users`)))),
};
commands[process.argv[2]]();
