// kafkajs's part of tests/clients/transactions.rs.
// Usage: transactions.js BOOTSTRAP SOURCE TARGET | BOOTSTRAP read TOPIC...

const { Kafka, logLevel } = require('kafkajs')

const RECORDS = 10
const [bootstrap, source, ...topics] = process.argv.slice(2)
const target = topics[0]
const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING })

async function copy(producer) {
  const consumer = kafka.consumer({ groupId: `${target}-copiers` })
  await consumer.connect()
  await consumer.subscribe({ topics: [source], fromBeginning: true })
  let copied = 0
  await new Promise((resolve, reject) => {
    const eachBatch = async ({ batch, isRunning }) => {
      const transaction = await producer.transaction()
      const messages = batch.messages.map(message => ({ value: `copy of ${message.value}` }))
      await transaction.send({ topic: target, messages })
      const offset = (BigInt(batch.lastOffset()) + 1n).toString()
      const topics = [{ topic: batch.topic, partitions: [{ partition: batch.partition, offset }] }]
      await transaction.sendOffsets({ consumerGroupId: `${target}-copiers`, topics })
      await transaction.commit()
      copied += messages.length
      if (copied >= RECORDS) resolve()
    }
    consumer.run({ autoCommit: false, eachBatch }).catch(reject)
  })
  await consumer.disconnect()
}

async function read() {
  const values = new Map(topics.map(topic => [topic, []]))
  const consumer = kafka.consumer({ groupId: `${topics.join('-')}-kafkajs` })
  await consumer.connect()
  await consumer.subscribe({ topics, fromBeginning: true })
  await new Promise(resolve => {
    const eachMessage = async ({ topic, message }) => {
      values.get(topic).push(message.value.toString())
      if ([...values.values()].every(of => of.includes('end'))) resolve()
    }
    consumer.run({ eachMessage })
  })
  topics.forEach(topic => console.log(values.get(topic).join('\n')))
}

async function write() {
  const options = { transactionalId: target, maxInFlightRequests: 1, idempotent: true }
  const producer = kafka.producer(options)
  await producer.connect()
  const aborted = await producer.transaction()
  await aborted.send({ topic: target, messages: [{ value: 'never' }] })
  await aborted.abort()
  await copy(producer)
  const fenced = await producer.transaction()
  await fenced.send({ topic: target, messages: [{ value: 'fenced' }] })
  const successor = kafka.producer(options)
  await successor.connect()
  const last = await successor.transaction()
  await last.send({ topic: target, messages: [{ value: 'end' }] })
  await last.commit()
  await fenced.commit().then(
    () => { throw new Error('the old producer is not fenced') },
    error => { if (!/epoch|fenced/i.test(error.message)) throw error }
  )
  await producer.disconnect()
  await successor.disconnect()
}

async function main() {
  if (source !== 'read') await write()
  await read()
  // Exit without disconnecting, because the consumer's disconnect can hang.
  process.exit(0)
}

main().catch(error => {
  console.error(error)
  process.exit(1)
})
