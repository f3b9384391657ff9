// A member of a group: @platformatic/kafka; see group_member.py.

import { inspect } from 'node:util'
import { Consumer } from '@platformatic/kafka'
import * as member from './member.mjs'

const { topic } = member
const settings = {
  clientId: member.name,
  bootstrapBrokers: member.bootstrap.split(','),
  groupId: member.group,
  groupProtocol: member.protocol,
  autocommit: false,
  maxWaitTime: 100,
  highWaterMark: 1,
  ...(member.instance && { groupInstanceId: member.instance }),
  ...(member.protocol === 'classic' && { sessionTimeout: member.session, rebalanceTimeout: 2 * member.session, heartbeatInterval: member.heartbeat })
}
const consumer = new Consumer(settings)

// A stream's read-ahead outlives a rebalance and is delivered even if another member owns the partition by then. So
// each join starts a new stream from the committed offsets.
let mine = new Set()
let joins = 0
let stream
function release (kind) {
  member.moved(kind, mine, consumer.generationId)
  mine = new Set()
}
consumer.on('consumer:group:rebalance', () => release('revoked'))
consumer.on('consumer:group:join', ({ assignments }) => {
  if (mine.size) release('lost')
  joins++
  mine = new Set(assignments?.find(a => a.topic === topic)?.partitions ?? [])
  member.moved('assigned', mine, consumer.generationId)
  stream?.close(() => {})
})

let call = 0
let stopped = false
member.stopping.then(() => {
  stopped = true
  stream?.close(() => {})
})

// 2.12 never looks for another coordinator once its own has left the metadata. Only a restart helps.
function restartIfStuck (error) {
  if (stopped || !inspect(error, { depth: 4 }).includes('not available in the current cluster metadata')) return
  member.complain('restart', error)
  release('lost')
  process.execve(process.execPath, process.argv, process.env)
}
consumer.on('consumer:heartbeat:error', ({ error }) => restartIfStuck(error))
consumer.on('error', error => {
  restartIfStuck(error)
  // 2.12 waits a second before it repeats a join that a rebalance cut short. A close in that second ends the join with an error.
  if (!stopped) throw error
  member.complain('close', error)
})

// When a leader dies, 2.12 asks the new one twice from the same offset: the fetch that failed is retried there, and the stream
// begins another, because it remembers what is in flight by the old leader's name. Then a stream delivers records twice.
async function read () {
  const next = new Map()
  // The last record of each partition that is not committed. One commit for each record falls behind on a slow machine.
  const due = new Map()
  stream = await consumer.consume({ topics: [topic], mode: 'committed', fallbackMode: 'earliest' })
  const joined = joins
  async function commitDue () {
    for (const [partition, { offset, commit }] of due) {
      if (joins !== joined || !mine.has(partition)) return
      await commit()
      member.committed(partition, offset + 1n)
    }
    due.clear()
  }
  for await (const { partition, offset, key, value, commit } of stream) {
    if (stopped || joins !== joined || !mine.has(partition)) break
    if (offset >= (next.get(partition) ?? 0n)) {
      next.set(partition, offset + 1n)
      member.polled(partition, offset, key, value, ++call)
      due.set(partition, { offset, commit })
    }
    if (call % 50 === 0 || stream.readableLength === 0) await commitDue()
  }
}

while (!stopped) {
  try {
    await read()
  } catch (error) {
    restartIfStuck(error)
    member.complain('stream', error)
    await member.sleep(100)
  } finally {
    stream?.destroy()
  }
}
member.closing()
await consumer.close(true)
