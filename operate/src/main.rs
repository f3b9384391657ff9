//! The binary `ringbolt`.

use operate::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator::new();

fn main() -> std::process::ExitCode {
    security::java_options::export_krb5_conf();
    net::process::log_lines::init();
    operate::cli::main()
}
