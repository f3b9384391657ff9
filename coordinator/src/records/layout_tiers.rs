//! The layout of tiers, in records, snapshots, requests and a bucket's seals.

use std::sync::Arc;

use super::layout;
use crate::cluster::Record;
use crate::cluster::tiers::{Tier, TierRecord};
use crate::records::plain::{Plain, layout, wraps};

wraps! {
    Arc<Tier> = TierV1: |tier| Tier::plain(tier), |tier| Arc::new(Tier::of(tier)?);
}

layout! {
    enum TierRecordV1 of TierRecord {
        Set { id: ([u8; 16], i32), tier: TierV1, },
        Purge { topic: [u8; 16], below: Option<i64>, },
    }

    struct TierV1 of Tier {
        version: i64,
        start: i64,
        end: i64,
        since: i64,
        manifest: String,
        producers: String,
        bytes: i64,
        objects: i64,
        oldest: (i64, i64, i64),
        newest_ms: i64,
        epochs: Vec<(i32, i64)>,
        committed: Vec<i64>,
    }
}

impl TryFrom<TierRecordV1> for Record {
    type Error = String;

    fn try_from(layout: TierRecordV1) -> Result<Record, String> {
        Plain::of(layout).map(Record::TierChanged)
    }
}

impl Tier {
    /// Its stored form, without a version or a checksum.
    pub fn encode(&self) -> Vec<u8> {
        layout::write(&self.plain()).into_vec()
    }

    /// Reads the output of [`Tier::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Tier, String> {
        Tier::of(layout::read::<TierV1>(bytes)?)
    }
}
