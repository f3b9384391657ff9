//! Drives a [`Progress`] with random events, beside a model that keeps the fate of each batch.

use std::collections::VecDeque;

use proptest::collection::vec;
use proptest::test_runner::{Config, RngSeed};

use super::{Mark, Position, Progress};
use crate::ids::Offset;

struct Batch {
    end: Offset,
    position: Position,
    segment: Offset,
    is_in_journal: bool,
    survives_kill: bool,
    is_durable: bool,
}

struct Model {
    progress: Progress,
    /// The end of the log at its last truncation, and the batches since.
    floor: Offset,
    batches: Vec<Batch>,
    /// The newest segment whose name is durable.
    named: Offset,
    /// The marks that each journal, and each flush, has yet to report.
    synced: VecDeque<Mark>,
    buffered: VecDeque<Mark>,
    flushes: Vec<Mark>,
}

impl Model {
    fn each_up_to(&mut self, mark: Mark, note: impl Fn(&mut Batch)) {
        let is_covered = |it: &&mut Batch| it.position <= mark.position && it.end <= mark.end;
        self.batches.iter_mut().filter(is_covered).for_each(note);
    }

    fn store(&mut self, batches: usize) {
        let (stored, appended) = (self.progress.stored(), self.progress.appended());
        let next = self.batches.iter().filter(|it| it.position > stored).nth(batches);
        let mark = next.map_or(self.progress.mark(), |it| Mark {
            position: it.position,
            ..self.progress.mark_at(it.end)
        });
        self.progress.on_requested(appended);
        self.progress.on_stored(mark.position.0 - stored.0, mark.end);
        self.each_up_to(mark, |it| it.survives_kill = true);
    }

    fn flush(&mut self, mark: Mark) {
        if self.progress.on_flushed(mark) {
            self.named = self.named.max(mark.segment);
        }
        self.each_up_to(mark, |it| it.is_durable = true);
    }

    fn report_journaled(&mut self) {
        let Some(mark) = self.synced.pop_front() else { return };
        self.progress.on_journaled(mark);
        self.each_up_to(mark, |it| it.is_durable |= it.is_in_journal);
    }

    fn step(&mut self, event: u8, amount: u64) {
        let (end, progress) = (self.progress.end(), &mut self.progress);
        match event {
            0..4 => {
                let is_in_journal = event < 3;
                progress.on_appended(end.plus(amount), 60 + amount);
                let Mark { end: next, position, segment, .. } = progress.mark();
                match is_in_journal {
                    true => self.synced.push_back(progress.mark()),
                    false => progress.on_bypassed(end),
                }
                let (survives_kill, is_durable) = (false, false);
                let batch = Batch {
                    end: next,
                    position,
                    segment,
                    is_in_journal,
                    survives_kill,
                    is_durable,
                };
                self.batches.push(batch);
            }
            4 if end > progress.mark().segment => {
                progress.on_rolled();
                progress.on_file_change();
            }
            5 if progress.unbuffered_from() < end => {
                self.buffered.push_back(progress.mark());
                progress.on_buffering(end);
            }
            6 if let Some(mark) = self.buffered.pop_front() => {
                progress.on_buffered(mark);
                self.each_up_to(mark, |it| it.survives_kill = true);
            }
            7..9 => self.report_journaled(),
            9 => self.store(amount as usize),
            10 if progress.stored() == progress.appended() => self.flushes.push(progress.mark()),
            11 if !self.flushes.is_empty() => {
                let mark = self.flushes.swap_remove(amount as usize % self.flushes.len());
                self.flush(mark);
            }
            // The marks that are on their way stay, and must not count for the new batches at their offsets.
            12 if amount < 3 => {
                self.store(usize::MAX);
                self.flush(self.progress.mark());
                self.floor = Offset::new(end.value().saturating_sub(4 * amount));
                self.named = self.named.min(self.floor);
                self.progress.on_truncated(self.floor, self.named);
                self.batches.clear();
            }
            _ => {}
        }
    }

    fn end_of_prefix(&self, holds: impl Fn(&Batch) -> bool) -> Offset {
        self.batches.iter().take_while(|it| holds(it)).last().map_or(self.floor, |it| it.end)
    }

    fn check(&self) {
        let survives_cut = |it: &Batch| it.is_durable && it.segment <= self.named;
        let synced = self.end_of_prefix(survives_cut);
        assert!(self.progress.synced() <= synced);
        assert!(self.progress.is_unjournaled() || self.progress.synced() == synced);
        assert!(
            self.progress.written()
                <= self.end_of_prefix(|it| it.survives_kill || survives_cut(it))
        );
        assert!(self.progress.written() >= self.end_of_prefix(|it| it.survives_kill));
    }
}

proptest::proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]
    #[test]
    fn it_acknowledges_only_what_survives_and_all_in_the_end(events in vec((0..13u8, 1..9u64), 0..200)) {
        let (floor, (batches, synced, buffered, flushes)) = (Offset::new(9), Default::default());
        let progress = Progress::new(floor, Offset::ZERO, false);
        let mut model = Model { progress, floor, batches, named: Offset::ZERO, synced, buffered, flushes };
        for (event, amount) in events {
            model.step(event, amount);
            model.check();
        }
        model.store(usize::MAX);
        let (mut ended, mark) = (model.progress.clone(), model.progress.mark());
        ended.on_ended();
        assert!(!ended.on_flushed(mark) && ended.synced() == model.progress.synced());
        model.flush(mark);
        assert_eq!((model.progress.synced(), model.progress.unflushed_bytes()), (mark.end, 0));
    }
}

#[test]
#[should_panic(expected = "the marks are out of order")]
fn a_flush_cannot_cover_what_no_file_has() {
    let mut progress = Progress::new(Offset::ZERO, Offset::ZERO, false);
    progress.on_appended(Offset::new(1), 61);
    progress.on_flushed(progress.mark());
}
