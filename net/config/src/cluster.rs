//! A node's place in its cluster, under Kafka's names: `process.roles`, `controller.quorum.voters`,
//! `cluster.id` and the listeners between nodes. Without voters, or as the only voter, the node is
//! the whole cluster and needs none of these. Other nodes can join it if `cluster.id` and
//! `controller.listener.names` are also set. For Kafka 4's way to name a quorum, see `bootstrap`.

use engine::ids::BrokerId;

use super::bootstrap::{self, Server};
use super::listeners::{DEFAULT_NAME, Listener};

/// Longest cluster id, in bytes: Kafka's are 22.
const CLUSTER_ID_BYTES_MAX: usize = 64;

/// A node's place in a cluster of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The cluster's name, the same on every node.
    pub id: String,
    /// Whether this node is a controller. A controller that is not among the voters waits until it
    /// is added (`ringbolt quorum add`).
    pub votes: bool,
    /// Whether this node is a broker.
    pub serves: bool,
    /// The controllers: node id and `host:port`. The ids are negative if the settings give none.
    pub voters: Vec<(BrokerId, String)>,
    /// The listener on which this node serves other nodes as a controller; set if it votes.
    pub control: Option<Listener>,
    /// The listener by which brokers reach each other. Clients may use it, too.
    pub peer_listener: String,
}

/// The settings as they were given.
pub(super) struct Given<'a> {
    pub me: BrokerId,
    pub roles: &'a str,
    pub voters: &'a str,
    pub bootstrap: &'a [Server],
    pub id: &'a str,
    pub peer_listener: &'a str,
    /// Listeners for clients and brokers, and those for controllers.
    pub bound: &'a [Listener],
    pub control: &'a [Listener],
}

/// A setting's name and its error.
type Wrong = (&'static str, String);

/// Puts the settings together; `None`: this node is the whole cluster.
pub(super) fn resolve(given: &Given<'_>) -> Result<Option<ClusterConfig>, Wrong> {
    let mut voters = voters(given.voters).map_err(|why| ("controller.quorum.voters", why))?;
    let (serves, votes) = roles(given.roles, given.me, &voters)?;
    let named = voters.len();
    let is_told_of_others = given.bootstrap.iter().any(|server| {
        !server.is_me && !voters.iter().any(|(_, address)| *address == server.address)
    });
    if is_told_of_others && voters.iter().all(|(id, _)| *id == given.me) {
        if votes || named > 0 || given.bootstrap.iter().any(|server| server.is_me) {
            return Err((bootstrap::SETTING, bootstrap::missing_voters(given.me, given.bootstrap)));
        }
        voters = bootstrap::contacts(given.bootstrap);
    } else if named == 0 && !serves {
        voters.extend(given.bootstrap.first().map(|own| (given.me, own.address.clone())));
    }
    let me = voters.iter().any(|(id, _)| *id == given.me);
    let alone = voters.len() == 1 && me && serves;
    let lets_others_in = !given.id.trim().is_empty() && !given.control.is_empty();
    if voters.is_empty() || alone && !lets_others_in {
        return match serves {
            true => Ok(None),
            false => Err(("controller.quorum.voters", "a controller alone needs voters".into())),
        };
    }
    if me && !votes {
        let why = format!("node {} is a voter but lacks the role controller", given.me);
        return Err(("controller.quorum.voters", why));
    }
    if named > 0 && named.is_multiple_of(2) {
        let why = format!(
            "{} voters survive no more losses than {}; take an odd number",
            voters.len(),
            voters.len() - 1
        );
        return Err(("controller.quorum.voters", why));
    }
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let id = given.id.trim();
    if id.is_empty() || id.len() > CLUSTER_ID_BYTES_MAX || !id.chars().all(legal) {
        let why = "a cluster of several nodes needs one: up to 64 letters, digits, - and _, the \
                   same on every node";
        return Err(("cluster.id", why.into()));
    }
    let control = given.control.first().cloned();
    if votes && control.is_none() {
        let why = "a controller needs one of `listeners` to be named here";
        return Err(("controller.listener.names", why.into()));
    }
    let has_listeners = serves && !given.bound.is_empty();
    let peer_listener = if has_listeners { peer_listener(given)? } else { String::new() };
    let control = control.filter(|_| votes);
    let id = id.to_string();
    Ok(Some(ClusterConfig { id, votes, serves, voters, control, peer_listener }))
}

/// Whether the node serves clients, and whether it votes.
fn roles(text: &str, me: BrokerId, voters: &[(BrokerId, String)]) -> Result<(bool, bool), Wrong> {
    let (mut serves, mut votes) = (false, false);
    for role in text.split(',').map(str::trim).filter(|role| !role.is_empty()) {
        match role {
            "broker" => serves = true,
            "controller" => votes = true,
            _ => {
                return Err((
                    "process.roles",
                    format!("`{role}` is neither broker nor controller"),
                ));
            }
        }
    }
    if !serves && !votes {
        return Ok((true, voters.iter().any(|(id, _)| *id == me)));
    }
    Ok((serves, votes))
}

/// The name of the inter-broker listener. Kafka's default is PLAINTEXT; a sole listener needs no name either.
fn peer_listener(given: &Given<'_>) -> Result<String, Wrong> {
    let name = match (given.peer_listener.trim(), given.bound) {
        ("", [only]) => only.name.clone(),
        ("", _) => DEFAULT_NAME.to_owned(),
        (name, _) => name.to_ascii_uppercase(),
    };
    let names = Vec::from_iter(given.bound.iter().map(|listener| &*listener.name));
    if names.contains(&&*name) {
        return Ok(name);
    }
    let why = format!("there is no listener {name}; name one of these: {}", names.join(", "));
    Err(("inter.broker.listener.name", why))
}

/// Reads `ID@HOST:PORT`, separated by commas.
fn voters(text: &str) -> Result<Vec<(BrokerId, String)>, String> {
    let mut voters: Vec<(BrokerId, String)> = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let malformed = || format!("`{item}` is not ID@HOST:PORT");
        let (id, address) = item.split_once('@').ok_or_else(malformed)?;
        let id = id.parse().map(BrokerId).map_err(|_| malformed())?;
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if id.0 < 0 || port.is_none_or(|port| port == 0) {
            return Err(malformed());
        }
        if voters.iter().any(|(other, _)| *other == id) {
            return Err(format!("node {id} is named twice"));
        }
        voters.push((id, address.to_string()));
    }
    Ok(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str = "1@127.0.0.1:9191, 2@127.0.0.1:9192,3@[::1]:9193";

    fn listener(name: &str, port: u16) -> Listener {
        Listener { name: name.into(), host: "127.0.0.1".into(), port }
    }

    fn check(me: i32, roles: &str, voters: &str) -> Result<Option<ClusterConfig>, Wrong> {
        check_in("c", me, roles, voters)
    }

    fn check_in(
        id: &str,
        me: i32,
        roles: &str,
        voters: &str,
    ) -> Result<Option<ClusterConfig>, Wrong> {
        let bound = [listener("PLAINTEXT", 9092), listener("REPLICATION", 9093)];
        let control = [listener("CONTROLLER", 9191)];
        resolve(&Given {
            me: BrokerId(me),
            roles,
            voters,
            bootstrap: &[],
            id,
            peer_listener: "replication",
            bound: &bound,
            control: &control,
        })
    }

    #[test]
    fn a_node_alone_needs_nothing() {
        assert_eq!(check(1, "", ""), Ok(None));
        assert_eq!(check_in("", 1, "broker,controller", "1@localhost:9093"), Ok(None));
    }

    #[test]
    fn a_node_alone_that_names_its_cluster_lets_others_in() {
        let first = check(1, "broker,controller", "1@localhost:9191").unwrap().unwrap();
        assert!(first.votes && first.serves && first.control.is_some());
        assert_eq!(first.voters, [(BrokerId(1), "localhost:9191".to_string())]);
    }

    #[test]
    fn roles_and_votes_agree() {
        let both = check(1, "broker,controller", THREE).unwrap().unwrap();
        assert!(both.votes && both.serves && both.control.is_some());
        assert_eq!(both.voters[2], (BrokerId(3), "[::1]:9193".to_string()));
        let broker = check(4, "broker", THREE).unwrap().unwrap();
        assert!(!broker.votes && broker.serves && broker.control.is_none());
        let coordinator = check(2, "controller", THREE).unwrap().unwrap();
        assert!(coordinator.votes && !coordinator.serves);
        let waits = check(4, "controller", THREE).unwrap().unwrap();
        assert!(waits.votes && waits.control.is_some() && waits.voters.len() == 3);
        assert!(check(2, "broker", THREE).unwrap_err().1.contains("lacks"));
        assert!(check(2, "boss", THREE).unwrap_err().1.contains("boss"));
    }

    #[test]
    fn an_even_number_is_refused_with_the_reason() {
        let (setting, why) = check(1, "controller", "1@a:1,2@b:2").unwrap_err();
        assert_eq!(setting, "controller.quorum.voters");
        assert!(why.contains("2 voters survive no more losses than 1"), "{why}");
        for bad in ["1@a", "a@b:1", "1@a:0", "-1@a:1", "1@a:1,1@b:2"] {
            assert!(check(1, "", bad).is_err(), "{bad}");
        }
    }
}
