// node secure.cjs TOPIC < login.json: produces records over TLS, 0.1 s apart, and prints the first.
const { readFileSync } = require('node:fs')
const { setTimeout } = require('node:timers/promises')
const { Kafka, logLevel } = require('kafkajs')

async function main(topic, { address, ca, pem, mechanism, username, password, count }) {
  const identity = pem ? { key: readFileSync(pem), cert: readFileSync(pem) } : {}
  const oauthBearerProvider = async () => ({ value: password })
  const kafka = new Kafka({
    brokers: [address],
    ssl: { ca: readFileSync(ca), ...identity },
    sasl: mechanism ? { mechanism, username, password, oauthBearerProvider } : undefined,
    connectionTimeout: 10000,
    reauthenticationThreshold: 700,
    retry: { retries: 2, initialRetryTime: 50 },
    logLevel: logLevel.NOTHING,
  })
  const producer = kafka.producer()
  await producer.connect()
  for (let i = 0; i < count; i++) {
    await producer.send({ topic, messages: [{ value: 'hello' }] })
    await setTimeout(100)
  }
  const consumer = kafka.consumer({ groupId: topic, retry: { retries: 10 } })
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.connect()
  await consumer.run({
    eachMessage: async ({ message }) => {
      console.log(message.value.toString())
      process.exit(0)
    },
  })
}

main(process.argv[2], JSON.parse(readFileSync(0)))
