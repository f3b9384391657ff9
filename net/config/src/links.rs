//! A link's settings, as the controller stores them and as the wire carries them.

use std::borrow::Cow;

use coordinator::cluster::access::Hidden;
use coordinator::cluster::links::Link;
use wire::links::Settings;

/// A link's settings on the wire, without its client properties.
pub fn settings_of(link: &Link) -> Settings<'_> {
    Settings {
        source: Cow::Borrowed(&link.source),
        bootstrap: Cow::Borrowed(&link.bootstrap),
        topics: Cow::Borrowed(&link.topics),
        excluded_topics: Cow::Borrowed(&link.excluded_topics),
        groups: Cow::Borrowed(&link.groups),
        acls: link.acls,
        keeps_deleted: link.keeps_deleted,
        accepts_gaps: link.accepts_gaps,
        throttle: link.throttle,
        sync_ms: link.sync_ms,
        replication_factor: link.replication_factor,
        paused: link.paused,
    }
}

/// The link with these settings and client properties.
pub fn link_of(settings: &Settings<'_>, client: &[u8]) -> Link {
    Link {
        source: settings.source.to_string(),
        bootstrap: settings.bootstrap.to_string(),
        client: Hidden(client.to_vec()),
        topics: settings.topics.to_string(),
        excluded_topics: settings.excluded_topics.to_string(),
        groups: settings.groups.to_string(),
        acls: settings.acls,
        keeps_deleted: settings.keeps_deleted,
        accepts_gaps: settings.accepts_gaps,
        throttle: settings.throttle,
        sync_ms: settings.sync_ms,
        replication_factor: settings.replication_factor,
        paused: settings.paused,
    }
}
