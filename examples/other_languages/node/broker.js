import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import { createInterface } from "node:readline";

// Starts broker.py. The options are the arguments of EmbeddedBroker, such as { brokers: 3 }.
export async function startBroker(options = {}) {
  const words = [path.join(import.meta.dirname, "../broker.py"), JSON.stringify(options)];
  const child = spawn(process.env.PYTHON || "python3", words, { stdio: ["pipe", "pipe", "inherit"] });
  await once(child, "spawn");
  const exited = once(child, "exit");
  const responses = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  child.stdin.on("error", () => {}); // `call` reports that the script has exited

  return {
    // Runs a method or reads a property, and throws its error.
    async call(name, args) {
      child.stdin.write(`${JSON.stringify({ call: name, args })}\n`);
      const { value, done } = await responses.next();
      if (done) throw new Error("broker.py has exited; see its standard error");
      const { result, error } = JSON.parse(value);
      if (error) throw new Error(`${name}: ${error}`);
      return result;
    },

    // `await using` calls this at the end of the block.
    async [Symbol.asyncDispose]() {
      child.stdin.end();
      await exited;
    },
  };
}
