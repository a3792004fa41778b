import assert from "node:assert/strict";
import { test } from "node:test";
import { Kafka, logLevel } from "kafkajs";
import { startBroker } from "./broker.js";

// Your application.
async function pay(address) {
  const kafka = new Kafka({ brokers: address.split(","), logLevel: logLevel.NOTHING });
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 }); // or a retry could pay twice
  await producer.connect();
  try {
    await producer.send({ topic: "receipts", messages: [{ value: "paid" }] });
  } finally {
    await producer.disconnect();
  }
}

test("a receipt is retried, stored and expired", async () => {
  await using broker = await startBroker();
  const receipts = async () => (await broker.call("records", { topic: "receipts" })).map((record) => record.value);
  await assert.rejects(receipts, /UnknownTopicOrPartition/);

  await broker.call("create_topic", { name: "receipts" });
  await broker.call("faults.error", { api: "Produce", error: "NOT_ENOUGH_REPLICAS", times: 2 });
  await pay(await broker.call("address"));
  assert.deepEqual(await broker.call("faults"), [{ hits: 2, is_active: false }]);

  await broker.call("restart", { crash: true });
  assert.deepEqual(await receipts(), ["paid"]);

  await broker.call("advance", { seconds: 8 * 86400 });
  assert.deepEqual(await receipts(), []);
});
