// Shared code of the Node members of scripts/clients/group: arguments, the history, and when to stop; see
// group_member.py.

import { openSync, writeSync } from 'node:fs'

const given = process.argv.slice(2).map(word => word === '-' ? undefined : word)
export const [bootstrap, topic, group, name, history, protocol, assignor, instance] = given
export const session = 6000
export const heartbeat = 500
export const work = 10

const file = openSync(history, 'a')
// Node tells the time of day in whole milliseconds. The moment of a change is exact, and the monotonic clock counts on from
// there. A commit that is stamped up to a millisecond early would look as if the broker had forgotten it: scripts/clients/group
// asks what is committed all the time, and stamps its questions to the nanosecond.
function calibrate () {
  const before = Date.now()
  let now = before
  while (now === before) now = Date.now()
  return BigInt(now) * 1_000_000n - process.hrtime.bigint()
}
let since = calibrate()

function timeNs () {
  const time = process.hrtime.bigint() + since
  const ahead = time / 1_000_000n - BigInt(Date.now())
  if (ahead === 0n || ahead === -1n) return time
  since = calibrate() // the wall clock was changed
  return process.hrtime.bigint() + since
}

function write (op, fields) {
  const time = timeNs()
  writeSync(file, `${JSON.stringify({ op, client: name, ...fields }).slice(0, -1)},"time_ns":${time}}\n`)
}

export function polled (partition, offset, key, value, call) {
  write('poll', { topic, partition, offset: Number(offset), key: `${key}`, value: `${value}`, call })
}

// kind: assigned, revoked or lost
export function moved (kind, partitions, generation) {
  for (const partition of [...partitions].sort()) write('assign', { topic, partition, kind, generation })
}

export function committed (partition, offset) {
  write('commit', { topic, group, partition, offset: Number(offset) })
}

export function closing () {
  write('assign', { kind: 'closing' })
}

export function complain (what, error) {
  console.log(`     ${name}: ${what}: ${error?.stack ?? error}`)
}

export const stopping = new Promise(resolve => process.stdin.on('end', resolve).resume())

export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))
