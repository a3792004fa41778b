// Starts the image with Testcontainers, plain and with SCRAM over TLS, and prints a record that has passed through each broker.
// The argument is a directory with the key store broker.p12, whose password is "example", and its certificate broker.pem.
import { readFileSync } from "node:fs";
import { KafkaContainer } from "@testcontainers/kafka";
import { Kafka, logLevel } from "kafkajs";

async function roundTrip(container, port, value, security = {}) {
  const brokers = [`${container.getHost()}:${container.getMappedPort(port)}`];
  // The library's start() can return before the broker listens.
  const kafka = new Kafka({ brokers, logLevel: logLevel.NOTHING, retry: { retries: 10 }, ...security });
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic: "notes", messages: [{ value }] });
  const consumer = kafka.consumer({ groupId: "readers", maxWaitTimeInMs: 100 });
  await consumer.subscribe({ topic: "notes", fromBeginning: true });
  const { message } = await new Promise((resolve) => consumer.run({ eachMessage: async (batch) => resolve(batch) }));
  console.log(message.value.toString());
  await Promise.all([producer.disconnect(), consumer.disconnect()]);
  await container.stop();
}

const keys = process.argv[2];
const container = await new KafkaContainer("ottla:8.0.0").start();
await roundTrip(container, 9093, "kraft");

const secure = await new KafkaContainer("ottla:8.0.0")
  .withSaslSslListener({
    port: 9096,
    sasl: { mechanism: "SCRAM-SHA-512", user: { name: "ann", password: "secret" } },
    keystore: { content: readFileSync(`${keys}/broker.p12`), passphrase: "example" },
  })
  .start();
await roundTrip(secure, 9096, "scram", {
  ssl: { ca: [readFileSync(`${keys}/broker.pem`)] },
  sasl: { mechanism: "scram-sha-512", username: "ann", password: "secret" },
});
