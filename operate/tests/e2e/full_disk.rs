//! A disk on which nothing is left: the broker that filled it ends, and starts again.

use std::process::Command;

/// In a mount namespace of its own: a small file system; a broker there, killed; the rest filled up to
/// the last byte; and another start, which has 20 s.
const SCRIPT: &str = r#"
mount -t tmpfs -o size=256m none "$1" || exit 77
"$0" --listen 127.0.0.1:0 --data "$1/data" --shards 1 >"$1/out" 2>&1 &
until grep -q ' on ' "$1/out"; do sleep 0.1; done
kill -9 $!
wait $!
cat /dev/zero >"$1/filler" 2>/dev/null
timeout 20 "$0" --listen 127.0.0.1:0 --data "$1/data" --shards 1 2>&1
"#;

#[test]
fn a_broker_starts_on_a_full_disk() {
    let place = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("unshare");
    command.args(["-rm", "sh", "-c", SCRIPT, env!("CARGO_BIN_EXE_ringbolt")]).arg(place.path());
    let said = match command.output() {
        Ok(output) if output.status.code() == Some(124) => output.stdout,
        Ok(output) if matches!(output.status.code(), Some(1 | 77)) && output.stdout.is_empty() => {
            eprintln!("no mounts here: {}", String::from_utf8_lossy(&output.stderr));
            return;
        }
        Ok(output) => panic!("it ended: {output:?}"),
        Err(error) => {
            eprintln!("unshare: {error}");
            return;
        }
    };
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains(" on 127.0.0.1:"), "{said}");
}
