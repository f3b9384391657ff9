//! `ringbolt bug-report`: one text file with what other commands say about a node and its cluster.
//!
//! Each part comes from a process of its own, so one that fails or hangs costs only that part. None of them reads records.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use client::admin::Admin;
use config::{BrokerConfig, units};

use super::output::{self, progress};
use super::settings::Flags;
use super::{Connection, Outcome};
use crate::version;
use secrets::Secrets;

mod secrets;

/// How long one part may take.
const PART_TIME_MAX: Duration = Duration::from_secs(90);
/// Of a longer part, only the end is kept.
const PART_BYTES_MAX: u64 = 4 << 20;
/// The newest lines that are taken from systemd's journal.
const JOURNAL_LINES: &str = "5000";

/// The commands about the node, and those about its cluster.
const OF_NODE: [&str; 3] = ["config", "check", "check security"];
const OF_CLUSTER: [&str; 6] = [
    "cluster status",
    "cluster status --format json",
    "cluster features",
    "config describe --cluster",
    "topic list --internal",
    "group list",
];

#[derive(clap::Args, Debug)]
#[command(
    after_help = "Run it on the machine of the node that has the trouble. A part that cannot be collected is \
                        named, and the others are still written."
)]
pub(super) struct Line {
    /// The new file [default: ringbolt-report-TIME.txt]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// The node's log [default: the journal of the unit ringbolt]
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// The address of its metrics [default: by admin.listener]
    #[arg(long, value_name = "URL")]
    metrics_url: Option<String>,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    connection: Connection,
}

/// The title of a part, and its text. A failure has what was said until then.
type Part = (String, Result<String, String>);

impl Line {
    pub(super) fn run(self) -> Outcome {
        let now = units::time(units::now());
        let name = || format!("ringbolt-report-{}.txt", now.replace(':', "")).into();
        let path: PathBuf = self.output.clone().unwrap_or_else(name);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let mut file = file.map_err(|error| format!("{}: {error}", path.display()))?;
        let config = self.flags.of_any_node().ok().map(|it| it.config);
        let parts = progress("Collecting", |_| self.collect(config.as_ref()));
        let mut text = format!("Report of ringbolt {} at {now}\n", version::LONG);
        for (title, outcome) in &parts {
            let (mark, body) =
                outcome.as_ref().map_or_else(|why| (" (failed)", why), |it| ("", it));
            _ = write!(text, "\n===== {title}{mark} =====\n{}\n", body.trim_end());
        }
        let files = [self.flags.file_to_examine(), config.and_then(|it| it.admin.client)];
        let files = files.iter().flatten().map(PathBuf::as_path).chain(self.connection.file());
        let text = output::escaped(&Secrets::find(files).hide(text));
        file.write_all(text.as_bytes()).map_err(|error| format!("{}: {error}", path.display()))?;
        let failed = parts.iter().filter_map(|(title, it)| Some((title, it.as_ref().err()?)));
        let failed = Vec::from_iter(failed);
        let mut said = format!(
            "Wrote {} ({}), with {} of {} parts. It has no passwords and no records, but it names hosts, \
             topics, groups and users. Read it before you send it.",
            path.display(),
            units::bytes(text.len() as u64),
            parts.len() - failed.len(),
            parts.len(),
        );
        for (title, _) in &failed {
            _ = write!(said, "\n  Missing: {title}. The file says why.");
        }
        let missing = Vec::from_iter(failed.iter().map(|it| it.0));
        self.connection.show(&serde_json::json!({ "file": path, "missing": missing }), said)
    }

    fn collect(&self, config: Option<&BrokerConfig>) -> Vec<Part> {
        let (of_node, of_cluster) = (self.flags.arguments(), self.connection.arguments());
        let mut parts = vec![("system".into(), system())];
        parts.extend(OF_NODE.map(|line| own(line, &of_node)));
        let admin = self.connection.admin();
        match admin.and_then(|mut admin: Admin| Ok(admin.cluster()?)) {
            Ok(cluster) => {
                parts.extend(OF_CLUSTER.map(|line| own(line, &of_cluster)));
                let up = cluster.brokers.iter().filter(|it| !it.fenced);
                let lines = up.map(|it| format!("config describe --changed --broker {}", it.id));
                parts.extend(lines.map(|line| own(&line, &of_cluster)));
            }
            Err(error) => {
                let why =
                    format!("{error}\nName a broker with -b, and a login with --command-config.");
                parts.push(("the cluster".into(), Err(why)));
            }
        }
        if config.is_some_and(|it| it.cluster.is_some()) {
            parts.push(own("quorum status", &of_node));
        }
        parts.push(("metrics".into(), self.metrics(config)));
        parts.push(("log".into(), self.log()));
        parts
    }

    fn metrics(&self, config: Option<&BrokerConfig>) -> Result<String, String> {
        let of_node = || {
            let admin = &config?.admin;
            let (host, port) = admin.listener.as_ref()?;
            let host = match host.parse::<std::net::IpAddr>() {
                _ if host.is_empty() => "localhost".into(),
                Ok(ip) if ip.is_unspecified() => "localhost".into(),
                Ok(ip) if ip.is_ipv6() => format!("[{ip}]"),
                _ => host.clone(),
            };
            Some(format!("http{}://{host}:{port}/metrics", if admin.has_tls { "s" } else { "" }))
        };
        let url = self.metrics_url.clone().or_else(of_node);
        let url =
            url.ok_or("The settings have no admin.listener. Name the address with --metrics-url.")?;
        let get = || -> Outcome<String> {
            let uri: security::ureq::http::Uri = url.parse()?;
            let host = uri.host().unwrap_or_default();
            let agent = security::lasting_agent(host, None, PART_TIME_MAX)?;
            let mut response = agent.get(&url).call()?;
            match response.status().as_u16() {
                200 => Ok(response.body_mut().read_to_string()?),
                status => Err(format!("the response has status {status}").into()),
            }
        };
        get().map_err(|error| {
            format!("{url}: {error}\n--metrics-url names another address, and SSL_CERT_FILE the authorities of HTTPS.")
        })
    }

    fn log(&self) -> Result<String, String> {
        if let Some(path) = &self.log {
            let text = File::open(path).and_then(end_of);
            return text.map_err(|error| format!("{}: {error}", path.display()));
        }
        let mut journal = Command::new("journalctl");
        journal.args([
            "--unit=ringbolt",
            "--no-pager",
            "--quiet",
            "--output=short-iso-precise",
            "--lines",
            JOURNAL_LINES,
        ]);
        let advice = "Run this as root, or name the node's log with --log.";
        match capture(journal) {
            Ok((true, text)) if !text.trim().is_empty() => Ok(text),
            Ok((_, text)) => {
                Err(format!("journalctl has no lines of the unit ringbolt. {advice}\n{text}"))
            }
            Err(error) => Err(format!("journalctl: {error}. {advice}")),
        }
    }
}

/// The part that one of this program's commands gives.
fn own(line: &str, flags: &[OsString]) -> Part {
    let mut command = Command::new("/proc/self/exe");
    command.args(line.split(' ')).args(flags);
    let outcome = match capture(command) {
        // A check that has found a danger ends with 1, and so does the status of a quorum without a leader.
        Ok((is_success, text))
            if is_success || text.contains("\nDangers: ") || text.starts_with("no leader ") =>
        {
            Ok(text)
        }
        Ok((_, text)) => Err(text),
        Err(error) => Err(error.to_string()),
    };
    (format!("ringbolt {line}"), outcome)
}

/// Whether a command has succeeded, and both of its outputs.
fn capture(mut command: Command) -> io::Result<(bool, String)> {
    let (output, until) = (tempfile::tempfile()?, Instant::now() + PART_TIME_MAX);
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output.try_clone()?);
    let mut child = command.spawn()?;
    while Instant::now() < until {
        if let Some(status) = child.try_wait()? {
            return Ok((status.success(), end_of(output)?));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    // A process that waits for a stalled disk does not end, so this does not wait for it.
    child.kill()?;
    Ok((
        false,
        end_of(output)? + &format!("\nIt had not ended after {}.", units::duration(PART_TIME_MAX)),
    ))
}

/// The last whole lines of a file.
fn end_of(mut file: File) -> io::Result<String> {
    let skipped = file.metadata()?.len().saturating_sub(PART_BYTES_MAX);
    file.seek(SeekFrom::Start(skipped))?;
    let mut bytes = Vec::new();
    file.take(PART_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(match text.split_once('\n').filter(|_| skipped > 0) {
        Some((_, rest)) => format!("(The first {} are left out.)\n{rest}", units::bytes(skipped)),
        None => text.into(),
    })
}

fn system() -> Result<String, String> {
    let files =
        ["/etc/os-release", "/proc/version", "/proc/uptime", "/proc/loadavg", "/proc/meminfo"];
    let each = files.map(|path| match std::fs::read_to_string(Path::new(path)) {
        Ok(text) => format!("{path}:\n{text}"),
        Err(error) => format!("{path}: {error}\n"),
    });
    Ok(each.join("\n"))
}
