//! A form that is sent twice, as by a double click, takes effect once.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use client::admin::Result;

use maud::{Markup, html};

use crate::http::Request;

/// The field that tells one showing of a form from another.
const FIELD: &str = "form";
/// So many submissions are remembered.
const SUBMISSIONS_MAX: usize = 256;

/// That field.
pub(super) fn field() -> Markup {
    html! { input type="hidden" name=(FIELD) value=(RandomState::new().hash_one(0)); }
}

/// The result of a submission. It is locked while that runs, and stays empty if that fails.
type Slot<T> = Arc<Mutex<Option<T>>>;

/// The last submissions of one form, each by a hash of its visitor and its fields.
#[derive(Default)]
pub(super) struct Submissions<T> {
    hasher: RandomState,
    recent: Mutex<VecDeque<(u64, Slot<T>)>>,
}

impl<T: Copy + Default> Submissions<T> {
    /// Runs `change`, unless the same submission has succeeded or is running: then it has that one's result.
    pub(super) fn once(
        &self,
        principal: &str,
        request: &Request,
        change: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        if request.field(FIELD).is_empty() {
            return change();
        }
        let slot = self.slot(self.hasher.hash_one((principal, request.fields())));
        let mut result = slot.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(*match &mut *result {
            Some(known) => known,
            empty => empty.insert(change()?),
        })
    }

    fn slot(&self, key: u64) -> Slot<T> {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, slot)) = recent.iter().find(|it| it.0 == key) {
            return slot.clone();
        }
        recent.truncate(SUBMISSIONS_MAX - 1);
        recent.push_front((key, Slot::default()));
        recent[0].1.clone()
    }
}
