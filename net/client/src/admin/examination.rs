//! The lost records, unused copies and hanging transactions that brokers find, and the calls that end the first two.

use std::collections::BTreeSet;

use serde::Serialize;
use wire::health::{
    ClearFindingsRequest, DescribeHealthRequest, DescribeHealthResponse, FINDINGS_MAX,
    TransactionInPartition,
};

use super::healing::count;
use super::{Admin, Each, Error, Healing, PAUSE, ROUNDS_MAX, Result, To, TopicPartition, check};

/// The findings of one broker that outlast its restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Examination {
    /// Why the lists may be incomplete.
    pub unchecked: Option<String>,
    /// The losses that no operator has accepted, 10,000 at most.
    pub losses: Vec<LostRecords>,
    /// The copies that it neither serves nor removes, 10,000 at most.
    pub copies: Vec<UnusedCopy>,
    /// The open transactions of the partitions that it leads: the 1,000 that have been idle longest.
    pub transactions: Vec<PendingTransaction>,
}

/// Records that a partition has lost, or may have lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LostRecords {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// The first offset, if it is known.
    pub first_offset: Option<i64>,
    /// The offset behind the last one, if it is known.
    pub end_offset: Option<i64>,
    /// A sentence for people.
    pub why: String,
    /// The broker's name for it.
    #[serde(skip)]
    pub note: String,
}

/// A directory with records that its broker neither serves nor removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UnusedCopy {
    /// Its absolute path.
    pub path: String,
    /// The name of its topic, if the cluster has that topic.
    pub topic: Option<String>,
    /// The id of its topic.
    pub topic_id: String,
    /// Its partition.
    pub partition: i32,
    /// `unassigned`, `unknown`, `stray`, `damaged` or `cut`.
    pub reason: String,
    /// The first offset, if it is known.
    pub first_offset: Option<i64>,
    /// The offset behind the last one, if it is known.
    pub end_offset: Option<i64>,
    /// The bytes of its files.
    pub bytes: u64,
}

/// A transaction that is open in one partition, and whether it will end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PendingTransaction {
    /// The partition.
    #[serde(flatten)]
    pub id: TopicPartition,
    /// Its producer.
    pub producer_id: i64,
    /// The offset of its first record.
    pub start: i64,
    /// Whether it has been idle for longer than any coordinator would let it.
    pub is_late: bool,
    /// Whether no coordinator will end it; `None` if not all of them have answered.
    pub hangs: Option<bool>,
}

impl UnusedCopy {
    /// The name of its topic, or else the id.
    pub fn topic_or_id(&self) -> &str {
        self.topic.as_deref().unwrap_or(&self.topic_id)
    }

    /// Whether the partition went on elsewhere with all its records, as far as the metadata says.
    pub fn is_moved(&self) -> bool {
        self.reason == "unassigned"
    }

    /// Its content, for people.
    pub fn content(&self) -> String {
        match (&*self.reason, self.first_offset.zip(self.end_offset)) {
            ("cut", Some((first, end))) => {
                format!("the records at offsets {first} to {} that were cut off", end - 1)
            }
            ("unassigned", _) => "a copy that is no longer assigned to this broker".into(),
            ("unknown", _) => "records of a topic or partition that the cluster lacks".into(),
            ("stray", _) => "a copy that the rebuilt quorum did not know".into(),
            ("damaged", _) => "the old files of a rebuilt replica".into(),
            (reason, _) => format!("a copy that was set aside ({reason})"),
        }
    }
}

impl Examination {
    /// `None` if the broker is too old, or was not asked for it.
    pub(super) fn read(response: &DescribeHealthResponse<'_>) -> Option<Examination> {
        let known = |offset: i64| (offset >= 0).then_some(offset);
        let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let losses = response.losses.iter().map(|it| LostRecords {
            id: TopicPartition::new(&it.topic, it.partition),
            first_offset: known(it.first_offset),
            end_offset: known(it.end_offset),
            why: it.why.into(),
            note: it.note.into(),
        });
        let copies = response.copies.iter().map(|it| UnusedCopy {
            path: it.path.into(),
            topic: text(&it.topic),
            topic_id: it.topic_id.to_string(),
            partition: it.partition,
            reason: it.reason.into(),
            first_offset: known(it.first_offset),
            end_offset: known(it.end_offset),
            bytes: count(it.bytes),
        });
        let transactions = response.open_transactions.iter().map(|it| PendingTransaction {
            id: TopicPartition::new(&it.topic, it.partition),
            producer_id: it.producer_id,
            start: it.first_offset,
            is_late: it.is_late,
            hangs: None,
        });
        response.is_examined.then(|| Examination {
            unchecked: text(&response.unchecked),
            losses: losses.collect(),
            copies: copies.collect(),
            transactions: transactions.collect(),
        })
    }
}

impl Admin {
    /// Asks one broker. One that cannot examine itself, such as Apache Kafka or 0.3, gives UNSUPPORTED_VERSION.
    pub fn examine(&mut self, broker: i32) -> Result<Examination> {
        self.healing_of(broker, false)?.examination.ok_or_else(|| {
            let why = "this broker is an older release, which does not look for that";
            Error::Refused(wire::ErrorCode::UnsupportedVersion, why.into())
        })
    }

    /// Finds out which of the open transactions in `all` hang. One does if it is open both before and after all
    /// coordinators have said that they owe it no marker.
    pub(super) fn find_hanging(&mut self, all: &mut Each<i32, Healing>) {
        let examined = all.iter_mut().filter_map(|(id, it)| {
            Some((*id, &mut it.as_mut().ok()?.examination.as_mut()?.transactions))
        });
        let mut examined = Vec::from_iter(examined);
        let brokers = Vec::from_iter(examined.iter().map(|(id, _)| *id));
        let open = examined.iter().flat_map(|(_, all)| all.iter());
        let open =
            Vec::from_iter(open.map(|it| (it.id.clone(), it.producer_id)).take(FINDINGS_MAX));
        let mut verdicts = self.are_coordinated(&brokers, &open).into_iter();
        for (broker, transactions) in &mut examined {
            let mut later = None;
            for (it, is_coordinated) in transactions.iter_mut().zip(&mut verdicts) {
                it.hangs = is_coordinated.map(|is_coordinated| !is_coordinated);
                if it.hangs == Some(true) {
                    let later = later.get_or_insert_with(|| self.examine(*broker).ok()).as_ref();
                    let is_same =
                        |now: &PendingTransaction| now.id == it.id && now.start == it.start;
                    it.hangs = later.map(|later| later.transactions.iter().any(is_same));
                }
            }
        }
    }

    /// Whether a coordinator on one of these brokers owes each producer a marker in that partition. `None`: one that has
    /// not answered may. It needs no right to transactional ids.
    pub fn are_coordinated(
        &mut self,
        brokers: &[i32],
        open: &[(TopicPartition, i64)],
    ) -> Vec<Option<bool>> {
        let mut request = DescribeHealthRequest { damaged_max: 0, ..Default::default() };
        let each = open.iter().map(|(id, producer)| {
            let mut it = TransactionInPartition::default();
            (it.topic, it.partition, it.producer_id) =
                (id.topic.as_str().into(), id.partition, *producer);
            it
        });
        request.transactions = each.collect();
        let (mut verdicts, mut answered, mut count) =
            (vec![None; open.len()], BTreeSet::new(), None);
        for round in 0..ROUNDS_MAX {
            if !verdicts.contains(&None) {
                break;
            } else if round > 0 {
                std::thread::sleep(PAUSE);
            }
            for &broker in brokers {
                // The partitions of a broker that fails stay unanswered.
                _ = self.call_extension(To::Broker(broker), &request, |response| {
                    for index in response.known_transactions.iter() {
                        let verdict =
                            usize::try_from(index).ok().and_then(|at| verdicts.get_mut(at));
                        verdict.into_iter().for_each(|it| *it = Some(true));
                    }
                    answered.extend(response.coordinators.iter());
                    count = count.max(usize::try_from(response.coordinator_count).ok());
                    Ok(())
                });
            }
            if count.is_some_and(|count| answered.len() >= count) {
                verdicts.iter_mut().for_each(|it| *it = it.or(Some(false)));
            }
        }
        verdicts
    }

    /// Has a broker forget losses that its [`Examination`] has named.
    pub fn accept_losses(&mut self, broker: i32, losses: &[LostRecords]) -> Result<()> {
        let request = ClearFindingsRequest {
            losses: losses.iter().map(|it| it.note.as_str()).collect(),
            ..Default::default()
        };
        self.clear_findings(broker, &request).map(drop)
    }

    /// Has a broker delete copies that its [`Examination`] has named, if they are still unused. Returns their paths.
    pub fn discard_copies(&mut self, broker: i32, copies: &[UnusedCopy]) -> Result<Vec<String>> {
        let request = ClearFindingsRequest {
            copies: copies.iter().map(|it| it.path.as_str()).collect(),
            ..Default::default()
        };
        self.clear_findings(broker, &request)
    }

    fn clear_findings(
        &mut self,
        broker: i32,
        request: &ClearFindingsRequest<'_>,
    ) -> Result<Vec<String>> {
        self.call_extension(To::Broker(broker), request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            Ok(response.discarded.iter().map(String::from).collect())
        })
    }
}
