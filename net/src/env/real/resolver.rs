//! The system's resolver. Each lookup blocks a thread of its own, so a slow name holds up no other work.

use std::net::ToSocketAddrs;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use crate::env::names::{Names, Resolver};

/// The names of this process.
pub(super) static NAMES: LazyLock<Arc<Names>> = LazyLock::new(Arc::default);
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(super) struct System;

impl Resolver for System {
    fn now(&self) -> Duration {
        ORIGIN.elapsed()
    }

    fn begin(&self, names: &Arc<Names>, host: &str) {
        let (shared, name) = (names.clone(), host.to_owned());
        let look_up = move || {
            let answer = (&*name, 0).to_socket_addrs().map(Vec::from_iter);
            shared.on_answer(&name, answer, System.now());
        };
        if let Err(error) = std::thread::Builder::new().name("lookup".into()).spawn(look_up) {
            names.on_answer(host, Err(error), self.now());
        }
    }
}
