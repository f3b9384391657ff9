//! The layout of links and mirrors, in records, snapshots and requests.

use std::sync::Arc;

use crate::cluster::Record;
use crate::cluster::links::{Link, LinkRecord, Mirror, MirrorState};
use crate::records::plain::{Plain, layout, wraps};

wraps! {
    MirrorState = i8: |it| *it as i8, |code| Self::of_code(code).ok_or("no such mirror state")?;
    Arc<Link> = Box<LinkV1>: |link| Box::new(Link::plain(link)), |link| Arc::new(Link::of(*link)?);
    Arc<Mirror> = MirrorV1: |mirror| Mirror::plain(mirror), |mirror| Arc::new(Mirror::of(mirror)?);
}

layout! {
    enum LinkRecordV1 of LinkRecord {
        Link { name: String, link: Box<LinkV1>, },
        Deleted(name: String),
        Mirror { topic: [u8; 16], mirror: MirrorV1, },
    }

    struct LinkV1 of Link {
        source: String,
        bootstrap: String,
        client: Vec<u8>,
        topics: String,
        excluded_topics: String,
        groups: String,
        acls: bool,
        keeps_deleted: bool,
        accepts_gaps: bool,
        throttle: i64,
        sync_ms: i32,
        replication_factor: i16,
        paused: bool,
    }

    struct MirrorV1 of Mirror {
        link: String,
        source: [u8; 16],
        state: i8,
        reason: String,
        version: i32,
        accepts_gaps: bool,
        synced_ms: i64,
    }
}

impl TryFrom<LinkRecordV1> for Record {
    type Error = String;

    fn try_from(layout: LinkRecordV1) -> Result<Record, String> {
        Plain::of(layout).map(Record::LinkChanged)
    }
}
