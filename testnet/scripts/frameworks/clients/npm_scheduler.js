// Usage: node npm_scheduler.js HOST PORT
//
// Keeps three instances running with the library's own offer and update handlers. Prints events
// as JSON lines. Each input line is a JSON array with a Scheduler method and its arguments.
"use strict";

const readline = require("readline");
const { Scheduler, Mesos } = require("mesos-framework");

const mesos = Mesos.getMesos();
const emit = (type, body) => console.log(JSON.stringify({ type, [type.toLowerCase()]: body }));

const scheduler = new Scheduler({
  masterUrl: process.argv[2],
  port: process.argv[3],
  frameworkName: "npm",
  restartStates: ["TASK_KILLED"],
  // Other levels would go to standard output.
  logging: { level: "error", path: ".", fileName: "npm.log" },
  tasks: {
    sleeper: {
      instances: 3,
      commandInfo: new mesos.CommandInfo(null, null, true, "echo $HOST; exec sleep 1000"),
      resources: { cpus: 3, mem: 64, disk: 8, ports: 2 },
    },
  },
});

scheduler.on("ready", () => scheduler.subscribe());
scheduler.on("subscribed", (it) => emit("SUBSCRIBED", { framework_id: { value: it.frameworkId } }));
scheduler.on("offers", (offers) => emit("OFFERS", offers));
scheduler.on("update", (update) => emit("UPDATE", update));
scheduler.on("error", (error) => emit("ERROR", { message: error.message || error }));

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const [method, ...args] = JSON.parse(line);
  scheduler[method](...args);
});
