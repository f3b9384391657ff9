//! Finds group and transaction coordinators, and retries requests to them.

use std::thread;
use std::time::{Duration, Instant};

use wire::ErrorCode;
use wire::find_coordinator::FindCoordinatorRequest;

use crate::connection::Client;
use crate::error::{PerfError, accepted};

/// How long a coordinator may return retriable errors.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before a retry: the shortest back-off of Java's client.
pub const RETRY: Duration = Duration::from_millis(20);

/// Address of the coordinator of `key`, which is of the kind [`GROUP`] or [`TRANSACTION`]. Waits
/// until there is one: the first request creates its internal topic.
///
/// [`GROUP`]: wire::find_coordinator::GROUP
/// [`TRANSACTION`]: wire::find_coordinator::TRANSACTION
pub fn find(client: &mut Client, key_type: i8, key: &str) -> Result<String, PerfError> {
    // Version 4 and those after it have a list.
    let version = client.versions().highest::<FindCoordinatorRequest<'_>>()?;
    insist(&format!("finding the coordinator of {key}"), &mut 0, || {
        let keys = [key];
        let request = FindCoordinatorRequest { key, key_type, coordinator_keys: (&keys).into() };
        let found = client.call_in(&request, version)?;
        let one = found.coordinators.first();
        let (error, host, port) = match &one {
            Some(one) => (one.error_code, &one.host, one.port),
            None => (found.error_code, &found.host, found.port),
        };
        Ok((error, format!("{host}:{port}")))
    })
}

/// Retries while the response is a retriable error. `retries` counts those responses.
pub fn insist<T>(
    what: &str,
    retries: &mut u64,
    mut ask: impl FnMut() -> Result<(ErrorCode, T), PerfError>,
) -> Result<T, PerfError> {
    let begun = Instant::now();
    loop {
        match ask()? {
            (error, _) if error.is_retriable() && begun.elapsed() < PATIENCE => {
                *retries += 1;
                thread::sleep(RETRY);
            }
            (error, answer) => return accepted(what, error).map(|()| answer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_is_asked_again_as_long_as_it_says_not_now() {
        let mut answers = vec![ErrorCode::None, ErrorCode::ConcurrentTransactions];
        let mut retries = 0;
        let answer = insist("asking", &mut retries, || Ok((answers.pop().expect("one"), 7)));
        assert_eq!((answer.expect("an answer"), retries), (7, 1));
        let fenced = insist("asking", &mut retries, || Ok((ErrorCode::ProducerFenced, ())));
        assert!(fenced.is_err() && retries == 1);
    }
}
