//! The differences between the admin listener and the schema registry's.

use super::Response;
use super::limits::WAITING_CLIENTS_MAX;
use super::message::{check_body_length, check_method};

/// Longest body of a request to the registry, in bytes. JSON may double the longest schema.
const REGISTRY_BODY_BYTES_MAX: usize = 3 << 20;
/// The requests of the registry that are in progress in each [`lane`]. Further ones wait.
pub(super) const LANES: [usize; 4] = [16, 2, 16, 16];

/// The purpose of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Pages, metrics and probes. A connection carries one request, and a request beyond the limits is refused.
    Admin,
    /// Confluent's REST API. Connections are kept, and requests wait for their turn, since serializers do not try again.
    Registry,
}

impl Purpose {
    /// The name of its threads.
    pub(super) fn name(self) -> &'static str {
        if self == Purpose::Admin { "admin" } else { "registry" }
    }

    /// Most connections without a request in progress.
    pub(super) fn waiting_max(self) -> usize {
        if self == Purpose::Admin { WAITING_CLIENTS_MAX } else { 512 }
    }

    /// A refusal in the form that its clients read.
    pub(super) fn refusal(self, status: u16, why: &str) -> Response {
        match self {
            Purpose::Admin => Response::text(status, why),
            Purpose::Registry => Response::registry_error(status, status.into(), why),
        }
    }

    /// Checks a request of whose body so many bytes are known.
    pub(super) fn check(self, method: &str, path: &str, bytes: usize) -> Result<(), Response> {
        match self {
            Purpose::Admin => check_method(method).and_then(|()| check_body_length(path, bytes)),
            Purpose::Registry if bytes <= REGISTRY_BODY_BYTES_MAX => Ok(()),
            Purpose::Registry => {
                Err(self.refusal(413, "The request is too long: a schema has at most 1 MiB."))
            }
        }
    }
}

/// Sorts the registry's requests, so that no lookup by id waits behind writes, and few long lists are in memory.
pub(super) fn lane(method: &str, path: &str) -> usize {
    match method {
        "GET" if path.contains("/schemas/ids/") || path.contains("/schemas/guids/") => 0,
        "GET" if path.trim_end_matches('/').ends_with("/schemas") => 1,
        "GET" => 2,
        _ => 3,
    }
}
