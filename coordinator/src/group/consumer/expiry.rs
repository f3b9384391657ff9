//! Removes members that miss a deadline: for a heartbeat, a revocation of partitions, or a step of
//! the classic protocol.

use std::rc::Rc;

use super::draft::Draft;
use super::{ConsumerGroup, Effects, Scene, Soft};

/// Handles the deadlines of `group` that are due by `scene.at.now`, until the records fill a batch.
/// The rest stay due.
pub fn expire(
    name: &Rc<str>,
    group: &ConsumerGroup,
    soft: &mut Soft,
    scene: Scene<'_>,
    out: &mut Effects,
) {
    let mut draft = Draft::new(name, Some(group), scene);
    let mut bytes = 0;
    while bytes < scene.config.records_bytes_max
        && let Some(id) = soft.due(scene.at.now)
    {
        if draft.group().member(&id).is_some() {
            bytes += draft.remove_member(&id, soft);
        }
    }
    if bytes > 0 {
        draft.settle(soft, out);
    }
}
