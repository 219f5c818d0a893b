// Prints the exit code of each of dockerode's runs, and the output it had when `run` returned.
const { Writable } = require("node:stream");
const Docker = require("dockerode");

async function main(image, count) {
  const docker = new Docker();
  const results = [];
  for (let index = 0; index < Number(count); index++) {
    let output = "";
    const sink = new Writable({
      write(chunk, _encoding, done) {
        output += chunk;
        done();
      },
    });
    const command = ["sh", "-c", `echo ${index}; exit ${index}`];
    const [status, container] = await docker.run(image, command, sink);
    results.push([status.StatusCode, output]);
    await container.remove();
  }
  console.log(JSON.stringify(results));
}

main(...process.argv.slice(2));
