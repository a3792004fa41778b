// Round-trips a record of each format with KafkaJS's registry client, and prints what a second client decodes.
// Usage: registry.cjs BOOTSTRAP URL TOPIC COUNT
const { Kafka, logLevel } = require("kafkajs");
const { SchemaRegistry, SchemaType } = require("@kafkajs/confluent-schema-registry");

const [bootstrap, host, topic, count] = process.argv.slice(2);
const schemas = {
  [SchemaType.AVRO]: JSON.stringify({ type: "record", name: "Parcel", namespace: "js", fields: [{ name: "city", type: "string" }] }),
  [SchemaType.JSON]: JSON.stringify({ type: "object", properties: { city: { type: "string" } } }),
  [SchemaType.PROTOBUF]: 'syntax = "proto3"; package js; message Parcel { string city = 1; }',
};

async function main() {
  const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING });
  const [writer, reader] = [new SchemaRegistry({ host }), new SchemaRegistry({ host })];
  const producer = kafka.producer();
  await producer.connect();
  for (const [type, schema] of Object.entries(schemas)) {
    const { id } = await writer.register({ type, schema }, { subject: `${topic}-${type}` });
    await producer.send({ topic, messages: [{ value: await writer.encode(id, { city: type }) }] });
  }
  const consumer = kafka.consumer({ groupId: topic });
  await consumer.subscribe({ topic, fromBeginning: true });
  const cities = [];
  await consumer.run({
    eachMessage: async ({ message }) => {
      cities.push((await reader.decode(message.value)).city);
      if (cities.length === Number(count)) process.stdout.write(cities.join("\n"), () => process.exit(0));
    },
  });
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
