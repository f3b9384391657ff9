//! The binary `ringbolt`.

/// Blocks of the log are large and short-lived; glibc gives such memory back to the kernel and
/// takes it again page by page.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    engine::env::keep_heap_off_huge_pages();
    security::java_options::export_krb5_conf();
    net::process::log_lines::init();
    operate::cli::main()
}
