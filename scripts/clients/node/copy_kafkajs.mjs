// A copier: kafkajs; see scripts/clients/copy_rule.py. It sends the coordinator no generation, so nothing fences a
// copier that lost its partitions. Only one runs at a time, and it ends when it loses them.
//
//   node copy_kafkajs.mjs BOOTSTRAP INPUT OUTPUT GROUP TRANSACTIONAL_ID

import kafkajs from 'kafkajs'

const { Kafka, Partitioners, logLevel } = kafkajs
const [bootstrap, source, target, group, id] = process.argv.slice(2)
const abortOneIn = 6
const kafka = new Kafka({ clientId: id, brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })
const consumer = kafka.consumer({ groupId: group, sessionTimeout: 6000, heartbeatInterval: 500, maxWaitTimeInMs: 100, readUncommitted: false })
const producer = kafka.producer({
  transactionalId: id,
  transactionTimeout: 10_000,
  idempotent: true,
  maxInFlightRequests: 1,
  createPartitioner: Partitioners.DefaultPartitioner
})

function giveUp (error) {
  console.log(`     ${id}: a new producer is needed: ${error}`)
  process.exit(1)
}

consumer.on(consumer.events.CRASH, ({ payload }) => giveUp(payload.error))
// After a rebalance the client reads the offsets again. Only a new producer waits for the last transaction's markers.
let hasCopied = false
consumer.on(consumer.events.GROUP_JOIN, () => hasCopied && giveUp('the group has rebalanced'))
try {
  await producer.connect()
  // The first transaction ends what a killed copier left. That must come before the offsets are read: kafkajs does not ask for stable ones.
  await (await producer.transaction()).abort()
  await consumer.connect()
  await consumer.subscribe({ topics: [source], fromBeginning: true })
} catch (error) {
  giveUp(error)
}
await consumer.run({
  autoCommit: false,
  eachBatchAutoResolve: false,
  eachBatch: async ({ batch, resolveOffset, isRunning, isStale }) => {
    const messages = batch.messages.slice(0, 50)
    if (!isRunning() || isStale() || !messages.length) return
    hasCopied = true
    try {
      const transaction = await producer.transaction()
      await transaction.send({ topic: target, messages: messages.map(({ key, value }) => ({ key, value })) })
      // Aborted records are not resolved, so they are delivered again.
      if (Math.floor(Math.random() * abortOneIn) === 0) return await transaction.abort()
      const offset = `${BigInt(messages.at(-1).offset) + 1n}`
      const topics = [{ topic: source, partitions: [{ partition: batch.partition, offset }] }]
      await transaction.sendOffsets({ consumerGroupId: group, topics })
      await transaction.commit()
      resolveOffset(messages.at(-1).offset)
    } catch (error) {
      giveUp(error)
    }
  }
})

await new Promise(resolve => process.stdin.on('end', resolve).resume())
await consumer.disconnect()
await producer.disconnect()
process.exit(0)
