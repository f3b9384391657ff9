//! The invariants of a cluster on real logs.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use engine::batch::batches;
use engine::env::sim::SimEnv;
use engine::ids::{LeaderEpoch, Offset};
use engine::log::{Limit, ReadError};
use replication::{Isolation, Partition};

use super::transactions::Truth;
use super::{PART, Shared};

/// Waits until all replicas are in sync and everything is committed.
pub async fn until_in_sync(shared: &Shared) {
    for _ in 0..400 {
        shared.pause(20_000).await;
        let all = shared.replicas();
        if shared.controller.borrow().parts[&PART].current.isr.len() == 3
            && all.len() == 3
            && all.iter().all(|p| [p.log().end(), p.high_watermark()] == [all[0].log().end(); 2])
        {
            return;
        }
    }
    let state: Vec<_> = shared
        .replicas()
        .iter()
        .map(|p| (p.is_leader(), p.epoch(), p.log().end(), p.high_watermark(), p.isr()))
        .collect();
    panic!("Liveness: {:?} {state:?}", shared.controller.borrow().parts[&PART]);
}

/// Offset, number and leader epoch of the newest record of each key. A record without a key is
/// listed under its offset.
async fn newest(partition: &Partition<SimEnv>) -> BTreeMap<u64, (u64, u64, LeaderEpoch)> {
    let number = |bytes: &[u8]| u64::from_be_bytes(bytes[..8].try_into().unwrap());
    let (mut at, end) = (partition.log().start(), partition.log().end());
    let mut found = BTreeMap::new();
    while at < end {
        let limit = Limit { bytes_max: 50_000, bound: end, at_least_one: true };
        let chunk = partition.log().read(at, limit).await.expect("readable");
        for batch in chunk.slices.iter().flat_map(|slice| batches(slice)) {
            let (batch, mut scratch) = (batch.expect("whole"), Vec::new());
            for record in batch.records(&mut scratch, 1 << 20).unwrap() {
                let record = record.unwrap();
                let offset = record.offset.value();
                let newest = (offset, number(record.value.unwrap()), batch.leader_epoch());
                found.insert(record.key.map_or(offset, number), newest);
            }
        }
        assert!(chunk.next > at);
        at = chunk.next;
    }
    found
}

/// All replicas are equal, and hold each acknowledged record or a newer one of its key.
pub async fn logs_agree(shared: &Shared) {
    let all = shared.replicas();
    let first = newest(&all[0]).await;
    for partition in &all[1..] {
        assert_eq!(newest(partition).await, first, "LogMatching");
    }
    for (&base, &number) in &*shared.acked.borrow() {
        let is_kept = match number.checked_rem(shared.keys) {
            Some(key) => first.get(&key).is_some_and(|&(at, of, _)| at >= base && of >= number),
            None => first.get(&base).is_some_and(|&(_, of, _)| of == number),
        };
        assert!(is_kept, "AckedIsNeverLost: {number} at {base}");
    }
}

/// A read-committed client's view of a piece of a log: transaction and number of each record.
async fn visible(
    partition: &Partition<SimEnv>,
    from: Offset,
    bytes_max: usize,
) -> Result<(Vec<(u64, u64)>, Offset), ReadError> {
    let chunk = partition.read(from, bytes_max, true, Isolation::Committed).await?;
    let Some(aborted) = partition.aborted(&chunk).await? else { return Ok((Vec::new(), from)) };
    let mut aborted = aborted.into_iter().peekable();
    let (mut skipped, mut seen) = (BTreeSet::new(), Vec::new());
    for batch in chunk.slices.iter().flat_map(|slice| batches(slice)) {
        let batch = batch.expect("whole");
        while let Some(next) = aborted.next_if(|next| next.first <= batch.last_offset()) {
            skipped.insert(next.producer);
        }
        let Some(producer) = batch.producer() else { continue };
        if batch.attributes().is_control() {
            skipped.remove(&producer.id);
        } else if !skipped.contains(&producer.id) {
            let mut scratch = Vec::new();
            for record in batch.records(&mut scratch, 1 << 20).expect("readable") {
                let value = record.expect("readable").value.expect("it has one");
                let number = |at: usize| u64::from_be_bytes(value[at..at + 8].try_into().unwrap());
                seen.push((number(0), number(8)));
            }
        }
    }
    Ok((seen, chunk.next))
}

/// Reads here and there, and sees nothing that is not committed.
pub async fn consume(shared: Rc<Shared>, truth: Rc<Truth>) {
    loop {
        shared.pause(shared.random.between(50, 1_500)).await;
        let some = shared.replicas();
        if some.is_empty() {
            continue;
        }
        let partition = &some[shared.random.below(some.len() as u64) as usize];
        let from = partition.log().start().value();
        let from = shared.random.between(from, partition.last_stable_offset().value().max(from));
        let bytes_max = shared.random.between(1, 2_000) as usize;
        // Its broker may end, or its log may be truncated, meanwhile.
        let Ok((seen, _)) = visible(partition, Offset::new(from), bytes_max).await else {
            continue;
        };
        for (transaction, number) in seen {
            let decided = truth.decided.borrow().get(&transaction).copied();
            assert_eq!(
                decided,
                Some(true),
                "ReadCommittedIsDecided: {transaction}/{number} is seen"
            );
        }
    }
}

/// All is committed: each replica shows the same, whole transactions, and nothing is open.
pub async fn transactions_are_whole(shared: &Rc<Shared>, truth: &Truth) -> usize {
    let committed = |transaction: &u64| truth.decided.borrow().get(transaction) == Some(&true);
    let expected: Vec<_> =
        truth.acked.borrow().iter().filter(|(of, _)| committed(of)).copied().collect();
    let all = shared.replicas();
    for partition in &all {
        let open = partition.log().with_producers(|all| all.open_transactions().count());
        assert_eq!(open, 0, "NoHangingTransaction");
        assert_eq!(partition.last_stable_offset(), partition.high_watermark());
        let (mut at, mut seen) = (partition.log().start(), Vec::new());
        while at < partition.high_watermark() {
            let (found, next) = visible(partition, at, 5_000).await.expect("readable");
            assert!(next > at, "stuck at {at}");
            seen.extend(found);
            at = next;
        }
        seen.sort_unstable();
        assert_eq!(seen, expected, "ReadCommittedIsAtomic");
    }
    expected.len()
}
