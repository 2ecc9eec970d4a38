// The kafkajs client for tests/clients/secured.rs, which defines the expected result.
//
// Usage: node secured.js SETTINGS TOPIC, with NODE_PATH at the installed modules
'use strict'

const fs = require('node:fs')
const { Kafka, logLevel, Partitioners } = require('kafkajs')

const [path, topic] = process.argv.slice(2)
const { brokers, ssl, sasl } = JSON.parse(fs.readFileSync(path, 'utf8'))
const read = (files) => Object.fromEntries(Object.entries(files).map(([name, file]) => [name, fs.readFileSync(file)]))
if (sasl?.token) {
  sasl.oauthBearerProvider = async () => ({ value: sasl.token })
}
const kafka = new Kafka({
  brokers,
  sasl,
  ssl: ssl && read(ssl),
  logLevel: logLevel.NOTHING,
  retry: { retries: 2 },
})

async function main() {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  await producer.send({ topic, messages: [{ value: 'kafkajs' }] })
  await producer.disconnect()
  const consumer = kafka.consumer({ groupId: 'kafkajs' })
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  const value = await new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error('no record')), 20_000).unref()
    consumer.run({ eachMessage: async ({ message }) => resolve(message.value.toString()) }).catch(reject)
  })
  await consumer.disconnect()
  console.log('read', value)
}

main().catch((error) => {
  console.error(String(error))
  process.exit(1)
})
