//! The batches of a transaction: how its records are shared out among them, and how a batch that was read
//! becomes one that is written, without a look at its records.

use engine::batch::{HEADER_BYTES, Producer};

/// Most bytes of a batch with more than one record: `batch.size` of Java's client.
const BYTES_MAX: usize = 16 << 10;
/// Most bytes of a record besides its value: lengths, time and number.
const OVERHEAD: usize = 12;
/// Positions of the batch fields that change (see `engine::batch`).
const BASE_OFFSET: usize = 0;
const LEADER_EPOCH: usize = 12;
const CRC: usize = 17;
const ATTRIBUTES: usize = 21;
const PRODUCER_ID: usize = 43;
const PRODUCER_EPOCH: usize = 51;
const BASE_SEQUENCE: usize = 53;
/// The attribute of a batch that belongs to a transaction, in the second of two bytes.
const TRANSACTIONAL: u8 = 1 << 4;

/// How many records each batch has when `records` with values of `value_bytes` are written at once.
pub fn sizes(records: usize, value_bytes: usize) -> Vec<usize> {
    let most = ((BYTES_MAX - HEADER_BYTES) / (value_bytes + OVERHEAD)).max(1);
    (0..records).step_by(most).map(|first| most.min(records - first)).collect()
}

/// Makes a whole non-control `batch` part of `producer`'s open transaction.
pub fn enlist(batch: &mut [u8], producer: Producer) {
    let mut put = |at: usize, bytes: &[u8]| batch[at..at + bytes.len()].copy_from_slice(bytes);
    put(BASE_OFFSET, &[0; 8]);
    put(LEADER_EPOCH, &[0xff; 4]);
    put(PRODUCER_ID, &producer.id.0.to_be_bytes());
    put(PRODUCER_EPOCH, &producer.epoch.0.to_be_bytes());
    let sequence = producer.base_sequence.map_or(-1, |sequence| sequence.to_wire());
    put(BASE_SEQUENCE, &sequence.to_be_bytes());
    batch[ATTRIBUTES + 1] |= TRANSACTIONAL;
    let crc = crc32c::crc32c(&batch[ATTRIBUTES..]);
    batch[CRC..ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use engine::batch::{Batch, Sequence};
    use engine::ids::{ProducerEpoch, ProducerId};

    use super::*;
    use crate::template::marked_batch;

    #[test]
    fn all_records_are_shared_out_among_batches_of_clients_size() {
        assert_eq!(sizes(100, 1 << 10), [15, 15, 15, 15, 15, 15, 10]);
        assert_eq!(sizes(100, 100), [100]);
        assert_eq!(sizes(3, 1 << 20), [1, 1, 1]);
        for (records, bytes) in [(15, 1 << 10), (100, 100), (145, 100)] {
            let most = sizes(records, bytes)[0];
            assert!(marked_batch(most, bytes, 1).len() <= BYTES_MAX, "{most} records");
        }
    }

    #[test]
    fn a_batch_that_was_read_becomes_one_of_a_transaction() {
        let mut batch = marked_batch(3, 100, 1);
        batch[..8].copy_from_slice(&77u64.to_be_bytes());
        let base_sequence = Some(Sequence::ZERO.plus(30));
        let producer = Producer { id: ProducerId(9), epoch: ProducerEpoch(4), base_sequence };
        enlist(&mut batch, producer);
        let batch = Batch::first(&batch).expect("a batch");
        assert!(batch.verify_crc() && batch.attributes().is_transactional());
        assert_eq!(batch.producer(), Some(producer));
        assert_eq!((batch.base_offset().to_wire(), batch.record_count()), (0, 3));
    }
}
