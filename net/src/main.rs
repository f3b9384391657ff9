//! Chooses what to run.

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::sync::Arc;

use net::process::cli::{Action, CliError, decide};
use net::process::log_lines::Lines;
use net::process::{self, quorum_tool};

/// Blocks of the log are large and short-lived; glibc gives such memory back to the kernel and
/// takes it again page by page.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let filter = tracing_subscriber::EnvFilter::try_from_env("RINGBOLT_LOG_FILTER")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info,openraft=warn"));
    // Colours are for people: not in a file, a pipe or a journal.
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let colours = std::io::stderr().is_terminal() && !plain;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(colours);
    log.with_writer(Arc::new(Lines::new(std::io::stderr()))).init();
    let hostname = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let hostname = hostname.unwrap_or_else(|| "localhost".into());
    match decide(std::env::args(), std::env::vars().collect(), hostname) {
        Ok(Action::Broker(resolved)) => process::run(*resolved),
        Ok(Action::Quorum(voters, task)) => match quorum_tool::run(&voters, &task) {
            Ok(text) => {
                println!("{text}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("ringbolt: {error}");
                ExitCode::FAILURE
            }
        },
        Ok(Action::Print(text)) => {
            println!("{text}");
            ExitCode::SUCCESS
        }
        Err(CliError::Line(error)) => error.exit(),
        Err(error) => {
            eprintln!("ringbolt: {error}");
            ExitCode::FAILURE
        }
    }
}
