//! The child process that parses schemas and payloads. A parser may overflow its stack, take all memory or never end,
//! and each of those would end a broker.
//!
//! A message is a byte for its kind, its length in four bytes, and that many bytes. Each request gets one reply. The
//! payload of a request is that of a record, and belongs to the schema that was selected last.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use formats::{Bundle, Decoder};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::{prctl, signal::Signal};
use rustix::process;

/// The first argument of a worker. The second has the bytes of its memory.
const ARGUMENT: &str = "--schema-worker";
/// A worker may take so much more while it starts. The allocator's first arena is as large as the least limit, and
/// without that arena it wastes much of the memory.
const START_BYTES: usize = 16 << 20;
/// The time for one schema or one record.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The kinds of requests: a schema as JSON, which gets the next number; such a number; a payload; a task of the
/// built-in registry.
const DEFINE: u8 = 0;
const SELECT: u8 = 1;
const DECODE: u8 = 2;
#[cfg(feature = "registry")]
const RUN: u8 = 3;
/// The kinds of replies. Both carry text.
const DONE: u8 = 0;
const FAILED: u8 = 1;

/// Whether this program runs as a worker when it is asked to. One that embeds the console may not.
static CAN_SERVE: AtomicBool = AtomicBool::new(false);

/// A worker, which starts when it is first needed and again after its end.
pub(crate) struct Worker {
    memory_bytes: usize,
    process: Option<Process>,
    /// The schemas whose own parsing has ended a worker. A record that ends one costs only itself.
    fatal: BTreeSet<usize>,
}

struct Process {
    child: Child,
    socket: BufReader<UnixStream>,
    /// The number of each schema that it has, or why it has refused it.
    defined: BTreeMap<usize, Result<u32, String>>,
    selected: Option<u32>,
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Worker {
    pub(crate) fn new(memory_bytes: usize) -> Worker {
        Worker { memory_bytes, process: None, fatal: BTreeSet::new() }
    }

    /// The JSON of a payload, or why there is none. The caller has a number for each schema.
    pub(super) fn decode(
        &mut self,
        schema: (usize, &Bundle),
        payload: &[u8],
    ) -> Result<String, String> {
        const ENDED: &str = "decoding takes too much memory or time, or is nested too deeply";
        if self.fatal.contains(&schema.0) {
            return Err(ENDED.into());
        }
        let process =
            self.process().map_err(|error| format!("no decoder can be started: {error}"))?;
        if let Ok(outcome) = process.decode(schema, payload) {
            return outcome;
        }
        if !process.defined.contains_key(&schema.0) {
            self.fatal.insert(schema.0);
        }
        self.process = None;
        Err(ENDED.into())
    }

    /// The outcome of a task of the registry, as JSON. The outer error says nothing about the schema.
    #[cfg(feature = "registry")]
    pub(crate) fn run(&mut self, task: &[u8]) -> io::Result<Result<String, String>> {
        let was_used = self.process.is_some();
        let outcome = self.process()?.call(RUN, task);
        self.process.take_if(|_| outcome.is_err());
        match outcome {
            Ok(outcome) => Ok(outcome),
            // The machine may be to blame, so this does not call the schema invalid.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(io::Error::other("the parser has not finished within its 5 s"))
            }
            // Earlier tasks may have left its memory in pieces.
            Err(_) if was_used => self.run(task),
            Err(_) => Ok(Err("it takes too much memory, or is nested too deeply".into())),
        }
    }

    fn process(&mut self) -> io::Result<&mut Process> {
        match &mut self.process {
            Some(process) => Ok(process),
            none => Ok(none.insert(Process::start(self.memory_bytes)?)),
        }
    }
}

impl Process {
    fn start(memory_bytes: usize) -> io::Result<Process> {
        if !CAN_SERVE.load(Ordering::Relaxed) {
            return Err(io::Error::other("this program is not the command `ringbolt`"));
        }
        let (socket, other) = UnixStream::pair()?;
        socket.set_read_timeout(Some(TIME_MAX))?;
        socket.set_write_timeout(Some(TIME_MAX))?;
        let (input, output) = (OwnedFd::from(other.try_clone()?), OwnedFd::from(other));
        // This path still leads to the running release after an upgrade has replaced its file.
        let mut command = Command::new("/proc/self/exe");
        command.args([ARGUMENT, &memory_bytes.to_string()]);
        command.env_clear().stdin(input).stdout(output).stderr(Stdio::null());
        // The allocator would reserve 1 GiB before the limit is set, and might use all of that.
        command.env("MIMALLOC_ARENA_RESERVE", "32MiB");
        let (child, socket) = (command.spawn()?, BufReader::new(socket));
        // It confines itself before it reads a request. This bounds its start, too.
        let limit = Some((memory_bytes + START_BYTES) as u64);
        let limit = process::Rlimit { current: limit, maximum: limit };
        _ = process::prlimit(
            Some(process::Pid::from_child(&child)),
            process::Resource::Data,
            limit,
        );
        Ok(Process { child, socket, defined: BTreeMap::new(), selected: None })
    }

    fn decode(
        &mut self,
        (id, bundle): (usize, &Bundle),
        payload: &[u8],
    ) -> io::Result<Result<String, String>> {
        if !self.defined.contains_key(&id) {
            let number = self.defined.values().flatten().count() as u32;
            let defined = self.call(DEFINE, &serde_json::to_vec(bundle)?)?;
            self.defined.insert(id, defined.map(|_| number));
        }
        let number = match &self.defined[&id] {
            Ok(number) => *number,
            Err(why) => return Ok(Err(why.clone())),
        };
        if self.selected.replace(number) != Some(number) {
            self.call(SELECT, &number.to_le_bytes())?.map_err(io::Error::other)?;
        }
        self.call(DECODE, payload)
    }

    fn call(&mut self, kind: u8, body: &[u8]) -> io::Result<Result<String, String>> {
        send(self.socket.get_mut(), kind, body)?;
        let (kind, text) = receive(&mut self.socket)?;
        let text = String::from_utf8(text).map_err(io::Error::other)?;
        Ok(if kind == DONE { Ok(text) } else { Err(text) })
    }
}

fn send(to: &mut impl Write, kind: u8, body: &[u8]) -> io::Result<()> {
    let len = u32::try_from(body.len()).map_err(io::Error::other)?;
    to.write_all(&[&[kind], &len.to_le_bytes()[..], body].concat())?;
    to.flush()
}

fn receive(from: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 5];
    from.read_exact(&mut head)?;
    let [kind, len @ ..] = head;
    let mut body = vec![0; u32::from_le_bytes(len) as usize];
    from.read_exact(&mut body).map(|()| (kind, body))
}

/// Runs as a worker until its input ends, if those are the program's `arguments`.
pub(crate) fn serve_if_asked(arguments: &[OsString]) -> Option<ExitCode> {
    CAN_SERVE.store(true, Ordering::Relaxed);
    let [_, first, memory_bytes] = arguments else { return None };
    let memory_bytes = memory_bytes.to_str()?.parse().ok()?;
    (first == ARGUMENT).then(|| match confine(memory_bytes).and_then(|()| serve()) {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    })
}

/// Bounds its memory. Without a descriptor to spare, no parser can open a file or a connection.
fn confine(memory_bytes: u64) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // Its crashes are expected, and must not start the machine's collector of core dumps.
    prctl::set_dumpable(false)?;
    setrlimit(Resource::RLIMIT_DATA, memory_bytes, memory_bytes)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, 0, 0)?)
}

fn serve() -> io::Result<()> {
    /// Longest JSON of one record. The caller keeps a page of those in memory.
    const JSON_BYTES_MAX: usize = 64 << 20;
    let (mut input, mut output) = (io::stdin().lock(), io::stdout().lock());
    let (mut parsers, mut selected): (Vec<Decoder>, usize) = (Vec::new(), 0);
    loop {
        let (kind, body) = receive(&mut input)?;
        let outcome = match kind {
            DEFINE => compile(&serde_json::from_slice(&body)?)
                .map(|it| parsers.push(it))
                .map(|()| String::new()),
            SELECT => {
                selected =
                    u32::from_le_bytes(body.try_into().map_err(|_| io::ErrorKind::InvalidData)?)
                        as usize;
                Ok(String::new())
            }
            #[cfg(feature = "registry")]
            RUN => serde_json::from_slice::<registry::Task>(&body)?.run(),
            _ => parsers.get(selected).ok_or(io::ErrorKind::InvalidData)?(&body),
        };
        match outcome {
            Ok(json) if json.len() <= JSON_BYTES_MAX => send(&mut output, DONE, json.as_bytes())?,
            Ok(_) => send(&mut output, FAILED, b"its JSON is longer than 64 MiB")?,
            Err(why) => send(&mut output, FAILED, crate::cli::output::brief(&why).as_bytes())?,
        }
    }
}

fn compile(bundle: &Bundle) -> Result<Decoder, String> {
    #[cfg(feature = "schemas")]
    return bundle.decoder();
    #[cfg(not(feature = "schemas"))]
    Err(format!("this worker has no parser for {}", bundle.format.name()))
}
