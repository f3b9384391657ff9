//! The simulated name server. Each node has a name, and each process its own cache.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use engine::env::sim::executor::Group;
use engine::env::sim::{Node, SimEnv};

use super::SimNet;
use crate::env::names::{Names, Resolver};

/// How long a lookup usually takes.
const LOOKUP_TIME: Duration = Duration::from_micros(300);

#[derive(Default)]
pub(super) struct NameServer {
    addresses: RefCell<BTreeMap<String, IpAddr>>,
    /// How long the lookups of a node take, and whether they fail. Those of the others are usual.
    pub(super) faults: RefCell<BTreeMap<u64, (Duration, bool)>>,
    caches: RefCell<BTreeMap<Group, Arc<Names>>>,
}

impl SimNet {
    /// Lets a host name lead to a node from now on.
    #[doc(hidden)]
    pub fn set_name(&self, host: &str, node: &Node) {
        self.0.names.addresses.borrow_mut().insert(host.to_owned(), SimNet::address(node));
    }

    /// Makes each lookup of a node take so long, and perhaps fail then, until [`SimNet::heal`].
    #[doc(hidden)]
    pub fn slow_lookups(&self, node: &Node, time: Duration, fail: bool) {
        self.0.names.faults.borrow_mut().insert(node.number(), (time, fail));
    }
}

/// The names that the process of `env` knows.
pub(super) fn names_of(env: &SimEnv) -> Arc<Names> {
    let net = SimNet::of(env.executor());
    net.0.names.caches.borrow_mut().entry(env.life()).or_default().clone()
}

impl Resolver for SimEnv {
    fn now(&self) -> Duration {
        Duration::from_nanos(Env::now(self).nanos())
    }

    fn begin(&self, names: &Arc<Names>, host: &str) {
        let (env, names, host) = (self.clone(), names.clone(), host.to_owned());
        self.executor().spawn(self.life(), async move {
            let net = SimNet::of(env.executor());
            let fault = net.0.names.faults.borrow().get(&env.node().number()).copied();
            let (time, fails) = fault.unwrap_or((LOOKUP_TIME, false));
            env.sleep_until(Env::now(&env).after(time)).await;
            let answer = match net.0.names.addresses.borrow().get(&host) {
                _ if fails => Err(io::Error::other("the name server does not answer")),
                Some(ip) => Ok(vec![SocketAddr::new(*ip, 0)]),
                None => Err(io::Error::new(io::ErrorKind::NotFound, "there is no such name")),
            };
            names.on_answer(&host, answer, Resolver::now(&env));
        });
    }
}
