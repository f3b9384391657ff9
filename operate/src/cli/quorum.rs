//! `ringbolt quorum`: shows and changes the metadata quorum. Connects to the controller listeners.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use client::admin::{START_CONTROLLERS, To, check, majority_responds};
use security::Connector;
use serde_json::json;

use super::settings::Flags;
use super::{Connection, Exit, Outcome, output};
use client::{Client, ClientError};
use wire::ErrorCode;
use wire::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, RequestPartition, RequestTopic,
};
use wire::quorum_change::{NewVoter, QuorumChangeRequest};

mod rebuild;

/// How long a controller may take to accept a connection, and to describe itself.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long a change may take: a new voter is given the whole log first.
const CHANGE_MAX: Duration = Duration::from_secs(90);
/// Most attempts to find the leader. They outlast the election after the loss of a node.
const LEADERS_MAX: usize = 50;
/// How long the status waits for an election to end.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// Pause before the next try.
const PAUSE: Duration = Duration::from_millis(200);

/// Why nothing was shown or changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum QuorumToolError {
    /// No controller responds.
    #[error("no controller responds: {0}")]
    Unreached(String),
    /// The quorum has no leader.
    #[error(
        "none of the controllers that the settings name (controller.quorum.voters) leads or knows who \
         does"
    )]
    Leaderless,
    /// A new voter does not respond.
    #[error("{endpoint}: {error}")]
    Newcomer {
        /// Its address.
        endpoint: String,
        /// The error.
        error: ClientError,
    },
    /// It was refused, with the reason.
    #[error("{0}")]
    Refused(String),
    /// The leader did not respond. The change may have taken effect.
    #[error(
        "the active controller did not respond ({0}): look at the status, or repeat the command"
    )]
    Unknown(ClientError),
}

/// One controller's view of the quorum.
#[derive(Debug, Default)]
struct View {
    /// The node that says so.
    endpoint: String,
    leader: i32,
    term: i32,
    committed: i64,
    members: Vec<Member>,
}

impl View {
    /// Whether this is the view of a leader that most voters still follow. A leader keeps its title when they are gone.
    fn has_quorum(&self) -> bool {
        let voters = self.members.iter().filter(|it| it.votes);
        let leader = voters.clone().find(|it| it.id == self.leader && it.heard >= 0);
        leader.is_some_and(|leader| {
            let silences = voters.map(|it| (it.heard >= 0).then(|| leader.heard - it.heard));
            majority_responds(&Vec::from_iter(silences))
        })
    }

    /// The node whose view this is. Only a leader knows the log end of others.
    fn responder(&self) -> Option<&Member> {
        let mut known = self.members.iter().filter(|member| member.end >= 0);
        known.clone().find(|member| member.id == self.leader).or_else(|| known.next())
    }
}

#[derive(Debug)]
struct Member {
    id: i32,
    directory: [u8; 16],
    votes: bool,
    end: i64,
    heard: i64,
    endpoint: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(super) struct Line {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show the controllers and their progress: with --config as they see it, with -b as a broker does.
    /// Without a leader that a majority follows, the exit code is 1.
    Status {
        #[command(flatten)]
        flags: Flags,
        #[command(flatten)]
        connection: Connection,
    },
    /// Add running controllers as voters. Add two at once, or replace one, so that the number of
    /// voters stays odd. If the command fails, it can be repeated.
    Add {
        /// The controller listener of each new voter.
        #[arg(required = true, value_name = "HOST:PORT")]
        endpoints: Vec<String>,
        /// The controller to remove in the same step.
        #[arg(long, value_name = "ID")]
        remove: Vec<i32>,
        #[command(flatten)]
        flags: Flags,
    },
    /// Remove voters. Remove two at once, so that the number of voters stays odd.
    Remove {
        /// The node ids of the voters.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<i32>,
        #[command(flatten)]
        flags: Flags,
    },
    /// After a majority of the controllers' disks is lost, make this stopped controller the only voter.
    /// It says first what may be lost.
    Rebuild(rebuild::Rebuild),
}

impl Line {
    pub(super) fn run(self) -> Outcome {
        let (flags, add, remove) = match self.verb {
            Verb::Status { flags, connection } => return status(&flags, &connection),
            Verb::Rebuild(rebuild) => return rebuild.run(),
            Verb::Add { endpoints, remove, flags } => (flags, endpoints, remove),
            Verb::Remove { ids, flags } => (flags, Vec::new(), ids),
        };
        let (way, voters) = controllers(&flags)?;
        output::progress("Changing the voters", |_| change(&way, &voters, &add, &remove))?;
        output::say(show(&leaders_view(&way, &voters)?))
    }
}

/// The way to the controllers that a node's settings name, and their addresses.
fn controllers(flags: &Flags) -> Outcome<(Connector, Vec<String>)> {
    let config = flags.of_any_node()?.config;
    let cluster = config.cluster.ok_or(
        "these settings (see --config) name no controllers that others can reach: a broker that is \
         alone lets others in when it has cluster.id, controller.quorum.voters and a listener named \
         in controller.listener.names (see docs/operations.md)",
    )?;
    let voters = Vec::from_iter(cluster.voters.into_iter().map(|(_, endpoint)| endpoint));
    Ok((Connector::load(&config.security.to_controllers)?, voters))
}

fn status(flags: &Flags, connection: &Connection) -> Outcome {
    // A variable must not keep the command from the controllers, which answer when no broker does.
    let view = match controllers(flags) {
        _ if connection.has_flag() && flags.config.is_none() => brokers_view(connection)?,
        Err(unnamed) if connection.names_cluster() && flags.config.is_none() => {
            brokers_view(connection)
                .map_err(|failed| format!("{unnamed}\n  A broker cannot tell either: {failed}"))?
        }
        found => found.and_then(|(way, voters)| Ok(confirmed_view(&way, &voters)?))?,
    };
    let known = |number: i64| (number >= 0).then_some(number);
    let members = view.members.iter().map(|it| {
        json!({
            "id": it.id, "address": it.endpoint, "votes": it.votes, "log_end": known(it.end),
            "heard_at_ms": known(it.heard),
        })
    });
    let value = json!({
        "leader": known(view.leader.into()), "term": view.term, "committed": view.committed,
        "members": Vec::from_iter(members),
    });
    if view.leader >= 0 {
        return connection.show(&value, show(&view));
    }
    let advice = format!(
        "No controller that answers has a majority: leaders, topics and settings cannot change.\n\
         To end it: {START_CONTROLLERS}\nSee `ringbolt help incidents lost-quorum`."
    );
    connection.show(&value, format!("{}\n\n{advice}", show(&view)))?;
    Err(Exit(1).into())
}

/// The controllers' view. It names a leader only if that one answers, and has a majority.
fn confirmed_view(way: &Connector, voters: &[String]) -> Result<View, QuorumToolError> {
    let began = Instant::now();
    loop {
        let view = leaders_view(way, voters)?;
        if view.has_quorum() {
            return Ok(view);
        } else if began.elapsed() > ELECTION_MAX {
            return Ok(View { leader: -1, ..view });
        }
        std::thread::sleep(PAUSE);
    }
}

fn brokers_view(connection: &Connection) -> Outcome<View> {
    let admin = &mut connection.admin()?;
    let has_leader = admin.quorum()?.leader.is_some();
    let view = with_request(|request| {
        admin.call_once(To::Controller, request, |response| {
            check(response.error_code, response.error_message.as_deref())?;
            Ok(read("a broker", &response))
        })
    })?;
    Ok(if has_leader { view } else { View { leader: -1, ..view } })
}

fn with_request<T>(call: impl FnOnce(&DescribeQuorumRequest<'_>) -> T) -> T {
    let partitions = [RequestPartition { partition_index: 0 }];
    let topics =
        [RequestTopic { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
    call(&DescribeQuorumRequest { topics: (&topics).into() })
}

/// The leader's view or, without a leader, that of the controller that has come furthest.
fn leaders_view(way: &Connector, voters: &[String]) -> Result<View, QuorumToolError> {
    let mut seen: Option<View> = None;
    let mut failed = String::new();
    let mut asked: Vec<String> = Vec::new();
    let mut next: Vec<String> = voters.iter().rev().cloned().collect();
    while let Some(endpoint) = next.pop() {
        if asked.contains(&endpoint) {
            continue;
        }
        asked.push(endpoint.clone());
        match view(way, &endpoint) {
            Ok(view) => {
                let leads = |member: &&Member| member.id == view.leader && member.votes;
                let leader = view.members.iter().find(leads);
                // Only the leader knows the others' progress. A removed voter, or a leader that is
                // cut off, may not know the current leader yet.
                if view.has_quorum() {
                    return Ok(view);
                }
                let endpoints = view.members.iter().rev().map(|member| member.endpoint.clone());
                next.splice(0..0, endpoints.flatten());
                next.extend(leader.and_then(|leader| leader.endpoint.clone()));
                let progress =
                    |it: &View| (it.term, it.responder().map(|own| (own.end, own.heard)));
                seen = seen.filter(|it| progress(it) >= progress(&view)).or(Some(view));
            }
            Err(error) => _ = write!(failed, "{endpoint}: {error}; "),
        }
    }
    seen.ok_or(QuorumToolError::Unreached(failed))
}

fn view(way: &Connector, endpoint: &str) -> Result<View, ClientError> {
    let mut client = Client::connect_over(way, endpoint, "ringbolt-quorum", ANSWER_MAX)?;
    with_request(|request| {
        let response = client.call_in(request, 2)?;
        if response.error_code == ErrorCode::ClusterAuthorizationFailed {
            return Err(ClientError::Login("this principal may not describe the cluster".into()));
        }
        Ok(read(endpoint, &response))
    })
}

fn read(endpoint: &str, response: &DescribeQuorumResponse<'_>) -> View {
    let listener = |id: i32| {
        let node = response.nodes.iter().find(|node| node.node_id == id)?;
        Some(node.listeners.first()?.address())
    };
    let mut view = View { endpoint: endpoint.to_owned(), leader: -1, ..View::default() };
    // There is one topic with one partition.
    let topic = response.topics.first();
    for partition in topic.iter().flat_map(|topic| topic.partitions.iter()) {
        (view.leader, view.term) = (partition.leader_id, partition.leader_epoch);
        view.committed = partition.high_watermark;
        let voters = partition.current_voters.iter().map(|state| (true, state));
        let others = partition.observers.iter().map(|state| (false, state));
        view.members.extend(voters.chain(others).map(|(votes, state)| Member {
            id: state.replica_id,
            directory: state.replica_directory_id,
            votes,
            end: state.log_end_offset,
            heard: state.last_fetch_timestamp,
            endpoint: listener(state.replica_id),
        }));
    }
    view
}

fn change(
    way: &Connector,
    voters: &[String],
    add: &[String],
    remove: &[i32],
) -> Result<(), QuorumToolError> {
    let mut newcomers = Vec::with_capacity(add.len());
    for endpoint in add {
        let failed = |error| QuorumToolError::Newcomer { endpoint: endpoint.clone(), error };
        let view = view(way, endpoint).map_err(failed)?;
        let refused = |why| QuorumToolError::Refused(format!("{endpoint} {why}"));
        let member = view.responder().ok_or_else(|| refused("does not say which node it is"))?;
        // The leader checks all other nodes: one that has a log may have it from an earlier attempt.
        if view.members.len() == 1 && view.leader == member.id {
            return Err(refused(
                "has a quorum of its own, which it would lose: start it with a new directory, and keep the present one",
            ));
        }
        newcomers.push((member.id, endpoint.as_str(), member.directory));
    }
    let add: Vec<NewVoter<'_>> = newcomers
        .iter()
        .map(|&(node_id, endpoint, directory)| NewVoter { node_id, endpoint, directory })
        .collect();
    let request = QuorumChangeRequest { add: (&add[..]).into(), remove: remove.into() };
    for _ in 0..LEADERS_MAX {
        let view = leaders_view(way, voters)?;
        if !view.members.iter().any(|it| it.id == view.leader && it.heard >= 0) {
            std::thread::sleep(PAUSE);
            continue;
        }
        let endpoint = view.endpoint;
        let mut client = Client::connect_over(way, &endpoint, "ringbolt-quorum", ANSWER_MAX)
            .map_err(|error| QuorumToolError::Unreached(format!("{endpoint}: {error}")))?;
        let patient = client.set_timeout(Some(CHANGE_MAX)).map_err(ClientError::from);
        patient.map_err(QuorumToolError::Unknown)?;
        let answer = client.call_in(&request, 0).map_err(QuorumToolError::Unknown)?;
        match answer.error_code {
            ErrorCode::None => return Ok(()),
            ErrorCode::NotController => std::thread::sleep(PAUSE),
            code => {
                let why = answer.error_message.map(|why| why.into_owned());
                return Err(QuorumToolError::Refused(why.unwrap_or_else(|| code.to_string())));
            }
        }
    }
    Err(QuorumToolError::Leaderless)
}

/// A table of the members.
fn show(view: &View) -> String {
    let leader = match view.leader {
        -1 => "no leader".to_owned(),
        id => format!("node {id} leads"),
    };
    let mut text = format!(
        "{leader} in term {}, committed to {}, as {} sees it\n\n{:>6}  {:<24} {:<8} {:>12} {:>8}  heard of\n",
        view.term,
        view.committed,
        view.endpoint,
        "node",
        "controller listener",
        "role",
        "log end",
        "lag"
    );
    let newest = view.members.iter().map(|member| member.heard).max().unwrap_or(-1);
    let end = view.members.iter().map(|member| member.end).max().unwrap_or(-1);
    for member in &view.members {
        let role = match (member.votes, member.id == view.leader) {
            (_, true) => "leader",
            (true, _) => "voter",
            (false, _) => "learner",
        };
        let known = |number: i64| if number < 0 { "?".to_owned() } else { number.to_string() };
        let lag = if member.end < 0 { -1 } else { end - member.end };
        let heard = match member.heard {
            -1 => "?".to_owned(),
            at => format!("{:.1} s ago", (newest - at) as f64 / 1_000.0),
        };
        let endpoint = member.endpoint.as_deref().unwrap_or("?");
        _ = writeln!(
            text,
            "{:>6}  {endpoint:<24} {role:<8} {:>12} {:>8}  {heard}",
            member.id,
            known(member.end),
            known(lag),
        );
    }
    text.trim_end().to_owned()
}
