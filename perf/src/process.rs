//! A server that perf has started: its output goes to a file, and it is killed when it is dropped.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::{PerfError, named, system};

/// How long a process may take until it serves, or to end.
const PATIENCE: Duration = Duration::from_secs(120);
/// The pause between two looks at a process that ends.
const EXIT_PAUSE: Duration = Duration::from_millis(2);

/// A process that can be started again.
pub struct Process {
    /// Its name in errors.
    name: String,
    command: Command,
    output: PathBuf,
    child: Child,
    /// Its exit was seen, so another process may have its id.
    is_reaped: bool,
}

impl Process {
    /// Runs `command`, with both its outputs in the new file `output`.
    pub fn start(name: &str, mut command: Command, output: &Path) -> Result<Process, PerfError> {
        let file = File::create(output).map_err(named("creating", output))?;
        let errors = file.try_clone().map_err(named("creating", output))?;
        let child = spawn(name, command.stdin(Stdio::null()).stdout(file).stderr(errors))?;
        Ok(Process { name: name.into(), command, output: output.into(), child, is_reaped: false })
    }

    /// Kills it if it still runs, and runs its command again. The output is appended.
    pub fn restart(&mut self) -> Result<(), PerfError> {
        self.kill();
        (self.child, self.is_reaped) = (spawn(&self.name, &mut self.command)?, false);
        Ok(())
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// All that it has written.
    pub fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Sends a signal, and does not wait.
    pub fn signal(&self, signal: Signal) -> Result<(), PerfError> {
        if self.is_reaped {
            return Err(PerfError::Broker(format!("{} does not run", self.name)));
        }
        let sent = kill(Pid::from_raw(self.pid() as i32), signal);
        sent.map_err(|errno| system(format!("sending {signal} to {}", self.name))(errno.into()))
    }

    /// Sends SIGKILL, and waits until it is gone.
    pub fn kill(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        self.is_reaped = self.child.wait().is_ok();
    }

    /// Waits until it has ended.
    pub fn await_exit(&mut self) -> Result<ExitStatus, PerfError> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.exit_status()? {
                return Ok(status);
            }
            if begun.elapsed() > PATIENCE {
                return Err(PerfError::Broker(format!(
                    "{} did not end in {PATIENCE:?}",
                    self.name
                )));
            }
            thread::sleep(EXIT_PAUSE);
        }
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>, PerfError> {
        let status = self.child.try_wait().map_err(system(format!("waiting for {}", self.name)))?;
        self.is_reaped = status.is_some();
        Ok(status)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn(name: &str, command: &mut Command) -> Result<Child, PerfError> {
    command.spawn().map_err(named(&format!("starting {name} from"), command.get_program().as_ref()))
}

/// Repeats `probe` after each `pause` until it succeeds. If one of `processes` ends meanwhile, the error has its output.
pub fn await_ready<T>(
    processes: &mut [Process],
    pause: Duration,
    mut probe: impl FnMut(&[Process]) -> Result<T, PerfError>,
) -> Result<T, PerfError> {
    let begun = Instant::now();
    loop {
        let outcome = probe(processes);
        if outcome.is_ok() || begun.elapsed() > PATIENCE {
            return outcome;
        }
        for process in &mut *processes {
            if let Some(status) = process.exit_status()? {
                let (name, output) = (&process.name, process.output());
                return Err(PerfError::Broker(format!(
                    "{name} ended ({status}):\n{}",
                    output.trim()
                )));
            }
        }
        thread::sleep(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_ends_before_it_serves_is_reported_with_its_output() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo out; echo error >&2; exit 3"]);
        let mut all = [Process::start("it", command, &dir.path().join("log")).unwrap()];
        let never = |_: &[Process]| Err::<(), _>(PerfError::Usage("not yet".into()));
        let error = await_ready(&mut all, EXIT_PAUSE, never).unwrap_err();
        assert_eq!(error.to_string(), "broker: it ended (exit status: 3):\nout\nerror");
        assert!(all[0].signal(Signal::SIGTERM).is_err(), "its id is free for others");

        all[0].restart().unwrap();
        assert_eq!(all[0].await_exit().unwrap().code(), Some(3));
        assert_eq!(all[0].output(), "out\nerror\n".repeat(2));
    }
}
