//! Chooses what to run.

use std::process::ExitCode;

use net::process::{self, log_lines};
use operate::cli::{Action, CliError, decide, quorum};
use operate::{check, node};

/// Blocks of the log are large and short-lived; glibc gives such memory back to the kernel and
/// takes it again page by page.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    log_lines::init();
    let hostname = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let hostname = hostname.unwrap_or_else(|| "localhost".into());
    match decide(std::env::args(), std::env::vars().collect(), hostname) {
        Ok(Action::Broker(resolved)) => process::run(*resolved, &node::Operated),
        Ok(Action::Quorum(voters, task, way)) => match quorum::run(&way, &voters, &task) {
            Ok(text) => {
                println!("{text}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("ringbolt: {error}");
                ExitCode::FAILURE
            }
        },
        Ok(Action::CheckSecurity(resolved)) => {
            let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
            let report = check::security::run(&resolved, now.as_secs() as i64);
            println!("{}", report.text);
            ExitCode::from(u8::from(report.dangers > 0))
        }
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
