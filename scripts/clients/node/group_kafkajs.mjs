// A member of a group: kafkajs; see group_member.py.

import kafkajs from 'kafkajs'
import * as member from './member.mjs'

const { Kafka, PartitionAssigners, logLevel } = kafkajs
const { topic } = member
const kafka = new Kafka({ clientId: member.name, brokers: member.bootstrap.split(','), logLevel: logLevel.NOTHING })
const consumer = kafka.consumer({
  groupId: member.group,
  sessionTimeout: member.session,
  heartbeatInterval: member.heartbeat,
  maxWaitTimeInMs: 100,
  partitionAssigners: [PartitionAssigners.roundRobin]
})

let mine = new Set()
// A consumer that crashes leaves its group, and hears of that only after its restart.
let hasCrashed = false
// It also reports a rebalance when its session has ended while it looked for the coordinator.
let heardAt = Date.now()
consumer.on(consumer.events.HEARTBEAT, () => { heardAt = Date.now() })
function release (kind) {
  member.moved(hasCrashed || Date.now() - heardAt >= member.session ? 'lost' : kind, mine)
  mine = new Set()
}
consumer.on(consumer.events.REBALANCING, () => release('revoked'))
consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
  // An evicted member rejoins without any earlier event.
  if (mine.size) release('lost')
  hasCrashed = false
  heardAt = Date.now()
  mine = new Set(payload.memberAssignment[topic] ?? [])
  member.moved('assigned', mine)
})
consumer.on(consumer.events.CRASH, ({ payload }) => {
  hasCrashed = true
  member.complain('crash', payload.error)
})

let call = 0
await consumer.connect()
await consumer.subscribe({ topics: [topic], fromBeginning: true })
await consumer.run({
  autoCommit: false,
  eachBatchAutoResolve: false,
  eachBatch: async ({ batch, resolveOffset, commitOffsetsIfNecessary, isRunning, isStale }) => {
    const { partition } = batch
    // After the first batch of a fetch was refused, the others still come, although the group moves on.
    if (!isRunning() || isStale() || !mine.has(partition)) return
    call++
    let next
    for (const { offset, key, value } of batch.messages.slice(0, 50)) {
      member.polled(partition, offset, key, value, call)
      resolveOffset(offset)
      next = BigInt(offset) + 1n
    }
    await member.sleep(member.work)
    // A refused commit throws to the client, which rejoins and resumes from the committed offsets.
    await commitOffsetsIfNecessary({ topics: [{ topic, partitions: [{ partition, offset: `${next}` }] }] })
    member.committed(partition, next)
  }
})

await member.stopping
await consumer.stop()
member.closing()
await consumer.disconnect()
// After a crash the client may have started twice, and the second instance does not stop.
process.exit(0)
