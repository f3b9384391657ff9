//! Has the linker put the functions of `hot-functions.txt` side by side in a release build. A shard that wakes for one
//! request finds the processor's caches cold, and pays for each page of code that it touches.
//!
//! The list only affects speed: a name that matches nothing is ignored. `scripts/hot-functions` renews it.
//!
//! It also tells the compiler the commit.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const LIST: &str = "hot-functions.txt";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={LIST}");
    println!("cargo::rerun-if-env-changed=RINGBOLT_COMMIT");
    let is_release = env::var("PROFILE").as_deref() == Ok("release");
    // Each commit would compile a debug build again.
    let found = || if is_release { commit().unwrap_or("unknown".into()) } else { "debug".into() };
    println!(
        "cargo::rustc-env=RINGBOLT_COMMIT={}",
        env::var("RINGBOLT_COMMIT").unwrap_or_else(|_| found())
    );
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    // A profile gives the linker a better order.
    if !is_release || flags.contains("profile-") {
        return Ok(());
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it"));
    let script = out.join("hot.ld");
    fs::write(&script, linker_script(&fs::read_to_string(LIST)?))?;
    let argument = format!("-T{}", script.display());
    if links_with(&argument, &flags, &out)? {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
    Ok(())
}

/// The commit that is checked out. Cargo runs this again when that changes.
fn commit() -> Option<String> {
    let git = |words: &[&str]| {
        let output =
            Command::new("git").args(words).output().ok().filter(|it| it.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    // A copy of the sources may lie inside another project's repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for file in ["HEAD", "logs/HEAD"] {
        if let Some(path) =
            git(&["rev-parse", "--git-path", file]).filter(|it| Path::new(it).exists())
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=10", "HEAD"])
}

/// Each function has a section for its code, and perhaps one for its jump tables.
fn linker_script(list: &str) -> String {
    /// The linker goes through all sections for each line, and keeps the order only between lines.
    const NAMES_PER_LINE: usize = 64;
    let section = |kind: &str| {
        let names = list.lines().filter(|line| !line.starts_with('#'));
        let patterns = Vec::from_iter(names.map(|name| format!("{kind}.{name}")));
        let lines = patterns.chunks(NAMES_PER_LINE).map(|line| format!("*({})\n", line.join(" ")));
        format!(
            "SECTIONS {{ {kind}.hot : {{\n{}}} }} INSERT BEFORE {kind};\n",
            String::from_iter(lines)
        )
    };
    section(".text") + &section(".rodata")
}

/// Whether an empty program links with this argument. mold and gold refuse such a script.
fn links_with(argument: &str, flags: &str, out: &Path) -> io::Result<bool> {
    let source = out.join("probe.rs");
    fs::write(&source, "fn main() {}")?;
    let mut rustc = Command::new(env::var_os("RUSTC").expect("Cargo sets it"));
    rustc.arg(source).arg("--out-dir").arg(out).arg(format!("-Clink-arg={argument}"));
    rustc.args(env::var("TARGET").map(|target| format!("--target={target}")));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    Ok(rustc.output()?.status.success())
}
