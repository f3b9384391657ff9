//! The findings that stay until an operator acts: lost records, hanging transactions, unused copies, and certificates
//! that expire.

use std::time::Duration;

use config::units::{bytes, duration, plural};

use super::unchecked::{UNCHECKED, unexamined};
use super::{Finding, Severity};
use crate::admin::{Certificate, Each, Healing, LostRecords, PendingTransaction, UnusedCopy};

/// The least time that a certificate has left without a finding, in milliseconds. The alert has the same.
const CERTIFICATE_MS_MIN: i64 = 14 * 86_400_000;

pub(super) fn findings(all: &Each<i32, Healing>) -> Vec<Finding> {
    let is_mixed = !unexamined(all).is_empty();
    let mut found = Vec::new();
    for (&id, healing) in all.iter().filter_map(|(id, it)| Some((id, it.as_ref().ok()?))) {
        let mut own = Vec::from_iter(of_certificates(&healing.certificates));
        own.extend(of_renewals(&healing.certificates));
        if let Some(it) = &healing.examination {
            own.extend(it.losses.chunk_by(|a, b| a.id.topic == b.id.topic).map(of_losses));
            own.extend(it.transactions.iter().filter_map(of_transaction));
            // A coordinator on an older broker cannot be asked, and an upgrade must pass the check.
            let open = it.transactions.iter().filter(|it| it.hangs.is_none());
            let open = open.filter(|it| it.is_late || !is_mixed).count();
            if open > 0 {
                let open = plural(open, "open transaction");
                own.push(unchecked(format!("{open} may hang: not all coordinators have answered")));
            }
            if let Some(why) = &it.unchecked {
                own.push(unchecked(format!(
                    "lost records and unused copies were not checked: {why}"
                )));
            }
            let is_alike = |a: &UnusedCopy, b: &UnusedCopy| {
                a.topic_id == b.topic_id && a.reason == b.reason && a.first_offset.is_none()
            };
            own.extend(it.copies.chunk_by(is_alike).map(|copies| of_copies(id, copies)));
        }
        let of_broker = |it: Finding| Finding {
            text: format!("Broker {id}: {}.", it.text),
            broker: Some(id),
            ..it
        };
        found.extend(own.into_iter().map(of_broker));
        for (id, controller) in &healing.controllers {
            let finding = of_certificates(&controller.certificates)
                .into_iter()
                .chain(of_renewals(&controller.certificates));
            found.extend(
                finding.map(|it| Finding { text: format!("Controller {id}: {}.", it.text), ..it }),
            );
        }
    }
    found
}

fn unchecked(text: String) -> Finding {
    Finding::new(Severity::Warning, UNCHECKED, UNCHECKED, text)
}

fn and_more(count: usize) -> String {
    if count > 1 { format!(" (and {} more in that topic)", count - 1) } else { String::new() }
}

fn distinct(partitions: impl Iterator<Item = i32>) -> Vec<i32> {
    let mut partitions = Vec::from_iter(partitions);
    partitions.dedup();
    partitions
}

/// `losses` are of one topic.
fn of_losses(losses: &[LostRecords]) -> Finding {
    let LostRecords { id, why, .. } = &losses[0];
    let text = format!("in {id}, {why}{}", and_more(losses.len()));
    Finding {
        topic: Some(id.topic.clone()),
        partitions: distinct(losses.iter().map(|it| it.id.partition)),
        command: Some(format!("ringbolt cluster accept-loss --topic {}", id.topic)),
        ..Finding::new(Severity::Critical, "records-lost", "lost-records", text)
    }
}

fn of_transaction(transaction: &PendingTransaction) -> Option<Finding> {
    let PendingTransaction { id, producer_id, start, hangs, .. } = transaction;
    let (topic, partition, kind) = (&id.topic, id.partition, "hanging-transaction");
    (*hangs == Some(true)).then(|| {
        let text = format!(
            "in {id}, a transaction of producer {producer_id} hangs: no coordinator will end it, \
             and readers of committed records stop at offset {start}"
        );
        Finding {
            topic: Some(topic.clone()),
            partitions: vec![partition],
            command: Some(format!(
                "ringbolt transaction abort --topic {topic} --partition {partition} --offset {start}"
            )),
            ..Finding::new(Severity::Critical, kind, kind, text)
        }
    })
}

/// `copies` have one topic and one reason.
fn of_copies(broker: i32, copies: &[UnusedCopy]) -> Finding {
    let first @ UnusedCopy { path, partition, .. } = &copies[0];
    let (topic, more) = (first.topic_or_id(), and_more(copies.len()));
    let (content, size) = (first.content(), bytes(first.bytes));
    let (kind, risk) = match first.is_moved() {
        true => ("stray-copy", ""),
        false => ("records-set-aside", ". It may be the only copy of acknowledged records"),
    };
    let text = format!("for {topic}-{partition}, {path} ({size}) holds {content}{more}{risk}");
    Finding {
        topic: first.topic.clone(),
        partitions: distinct(copies.iter().map(|it| it.partition)),
        command: Some(format!("ringbolt cluster clean-copies --broker {broker} --topic {topic}")),
        ..Finding::new(Severity::Warning, kind, "unused-copy", text)
    }
}

/// One finding for the certificates of a node, about the first to expire.
fn of_certificates(all: &[Certificate]) -> Option<Finding> {
    let due = all.iter().filter(|it| it.expires_in_ms < CERTIFICATE_MS_MIN);
    let left = due.clone().map(|it| it.expires_in_ms).min()?;
    let listeners = Vec::from_iter(due.map(|it| it.listener.as_str())).join(", ");
    let time = duration(Duration::from_millis(left.unsigned_abs()));
    let (severity, state) = match left {
        1.. => (Severity::Warning, format!("expires in {time}")),
        _ => (Severity::Critical, format!("expired {time} ago")),
    };
    let text = format!("its certificate for {listeners} {state}. Replace the file on its machine");
    Some(Finding {
        command: Some("systemctl reload ringbolt".into()),
        ..Finding::new(severity, "certificate-expiring", "expiring-certificate", text)
    })
}

/// One finding for the changed key stores that a node has refused. It would not refuse them at its next start.
fn of_renewals(all: &[Certificate]) -> Option<Finding> {
    let refused = all.iter().filter(|it| it.refusal.is_some());
    let why = refused.clone().next()?.refusal.as_ref()?;
    let listeners = Vec::from_iter(refused.map(|it| it.listener.as_str())).join(", ");
    let text = format!(
        "it keeps its old certificate for {listeners}: {why}. Replace the file before a restart"
    );
    Some(Finding::new(Severity::Warning, "certificate-refused", "expiring-certificate", text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::{ControllerHealth, Examination, fails_check};

    /// The kinds of the findings after a change of broker 1, and whether they fail the check. Broker 2 may be older.
    fn outcome(
        is_mixed: bool,
        change: impl FnOnce(&mut Healing, &mut Examination),
    ) -> (String, bool) {
        let (mut first, mut examination) = <(Healing, Examination)>::default();
        change(&mut first, &mut examination);
        first.examination = Some(examination);
        let second =
            Healing { examination: (!is_mixed).then(Examination::default), ..Healing::default() };
        let found = findings(&[(1, Ok(first)), (2, Ok(second))].into());
        assert!(found.iter().all(|it| it.command.is_some() || it.kind == UNCHECKED));
        (Vec::from_iter(found.iter().map(|it| it.kind)).join(" "), fails_check(&found))
    }

    #[test]
    fn a_certificate_fails_the_check_in_its_last_two_weeks() {
        let left = |days: i64| {
            vec![Certificate {
                listener: "L".into(),
                expires_in_ms: days * 86_400_000,
                refusal: None,
            }]
        };
        let failing = ("certificate-expiring".to_owned(), true);
        assert_eq!(outcome(false, |it, _| it.certificates = left(14)), (String::new(), false));
        assert_eq!(outcome(false, |it, _| it.certificates = left(13)), failing);
        let controller = ControllerHealth { certificates: left(-1), ..ControllerHealth::default() };
        assert_eq!(outcome(false, |it, _| _ = it.controllers.insert(9, controller)), failing);
    }

    #[test]
    fn a_transaction_without_a_verdict_is_unchecked_unless_a_broker_is_too_old_to_tell() {
        let kinds = |(is_mixed, is_late, hangs)| {
            let open = PendingTransaction { is_late, hangs, ..PendingTransaction::default() };
            outcome(is_mixed, |_, it| it.transactions.push(open)).0
        };
        assert_eq!(kinds((false, false, Some(true))), "hanging-transaction");
        assert_eq!([(false, true, Some(false)), (true, false, None)].map(kinds), ["", ""]);
        assert_eq!([(false, false, None), (true, true, None)].map(kinds), [UNCHECKED; 2]);
    }

    #[test]
    fn only_a_moved_copy_passes_the_check() {
        let of = |reason: &str| {
            let copy = UnusedCopy { reason: reason.into(), ..UnusedCopy::default() };
            outcome(false, |_, it| it.copies = vec![copy; 2])
        };
        assert_eq!(of("unassigned"), ("stray-copy".into(), false));
        for reason in ["unknown", "stray", "damaged", "of a later release"] {
            assert_eq!(of(reason), ("records-set-aside".into(), true));
        }
        let unlisted = outcome(false, |_, it| it.unchecked = Some("no listing".into()));
        assert_eq!(unlisted, (UNCHECKED.into(), true));
    }
}
