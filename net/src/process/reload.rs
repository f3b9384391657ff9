//! SIGHUP reopens the log files after a rotation, and reloads certificates. The node serves on, and
//! keeps the old file or certificate if the new one cannot be used.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{dup2_stderr, dup2_stdout};
use security::Security;

use super::log_lines;

const STDOUT: &str = "/proc/self/fd/1";
const STDERR: &str = "/proc/self/fd/2";

/// SIGHUP, blocked everywhere.
pub(super) struct ReloadSignal(SigSet);

impl ReloadSignal {
    /// Blocks the signal for this thread and all that it will start.
    pub(super) fn block() -> io::Result<ReloadSignal> {
        let signals = SigSet::from(Signal::SIGHUP);
        signals.thread_block()?;
        Ok(ReloadSignal(signals))
    }

    /// Starts the thread that handles it.
    pub(super) fn handle(
        self,
        security: Arc<Security>,
        audit_file: Option<PathBuf>,
    ) -> io::Result<()> {
        // Now, because the link follows the file when a rotation renames it.
        let log_file = fs::read_link(STDERR).ok().filter(|path| path.is_file());
        let waiting = move || {
            while self.0.wait().is_ok() {
                reopen(log_file.as_deref(), redirect_stderr);
                reopen(audit_file.as_deref(), log_lines::audit_to);
                security.reload_now();
                tracing::info!("handled SIGHUP: log files and certificates");
            }
        };
        std::thread::Builder::new().name("reload".into()).spawn(waiting).map(drop)
    }
}

fn reopen(path: Option<&Path>, open: fn(&Path) -> io::Result<()>) {
    if let Some(path) = path
        && let Err(error) = open(path)
    {
        tracing::error!(path = %path.display(), %error, "cannot reopen; the old file stays in use");
    }
}

/// Appends standard error to `path`, and standard output too if they share a file.
fn redirect_stderr(path: &Path) -> io::Result<()> {
    let old = fs::metadata(STDERR)?;
    let file = OpenOptions::new().append(true).create(true).mode(old.mode()).open(path)?;
    if fs::metadata(STDOUT).is_ok_and(|out| out.dev() == old.dev() && out.ino() == old.ino()) {
        dup2_stdout(&file)?;
    }
    Ok(dup2_stderr(&file)?)
}
