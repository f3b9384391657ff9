//! Finds the links that do not copy. An operator has not paused them.

use coordinator::cluster::links::MirrorState;

use super::{Finding, Severity};
use crate::admin::LinkStatus;

pub(super) fn findings(links: &[LinkStatus]) -> impl Iterator<Item = Finding> {
    links.iter().filter(|it| !it.link.paused).filter_map(|status| {
        let failed = status.mirrors.iter().find(|it| it.state == MirrorState::Failed);
        let (kind, why) = match failed {
            Some(mirror) => ("mirror-failed", format!("its mirror {} has failed", mirror.topic)),
            None => {
                let blocked = status.blocked.iter().map(|(topic, why)| format!("{topic}: {why}"));
                let problem =
                    status.problem().map(str::to_owned).into_iter().chain(blocked).next()?;
                ("link-failing", problem.trim_end_matches('.').to_owned())
            }
        };
        let name = &status.name;
        let text = format!("Link {name}: {why}. See `ringbolt link status {name}`.");
        Some(Finding::new(Severity::Warning, kind, "stalled-link", text))
    })
}
