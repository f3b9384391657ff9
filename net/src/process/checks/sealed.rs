//! Small files of `name=value` lines that end with a checksum, and are written whole or not at all.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use engine::crc::crc32c;
use std::time::UNIX_EPOCH;

/// The lines before the checksum, if the file is intact.
pub(super) fn body_of(bytes: &[u8]) -> Result<&str, &'static str> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text")?;
    let (body, checksum) = text.rsplit_once("crc32c=").ok_or("it has no checksum")?;
    let checksum = u32::from_str_radix(checksum.trim(), 16).map_err(|_| "invalid checksum")?;
    match crc32c(body.as_bytes()) == checksum {
        true => Ok(body),
        false => Err("its checksum does not match"),
    }
}

/// The value of a key.
pub(super) fn value<'b>(body: &'b str, key: &str) -> Option<&'b str> {
    body.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).map(str::trim)
}

/// Replaces the file `name`: writes a new file, syncs it, renames it, and syncs the rename. `body`
/// gets the new file's creation time ([`created`]).
pub(super) fn replace(
    dir: &Path,
    name: &str,
    body: impl FnOnce(Option<u128>) -> String,
) -> io::Result<()> {
    let new = dir.join(format!("{name}.new"));
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::create(&new)?;
    let body = body(created(&new));
    writeln!(file, "{body}crc32c={:08x}", crc32c(body.as_bytes()))?;
    file.sync_all()?;
    fs::rename(&new, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// When a file was created, in nanoseconds since 1970; `None` where the file system does not say. No
/// copy of a file shares it.
pub(super) fn created(path: &Path) -> Option<u128> {
    let created = fs::metadata(path).and_then(|file| file.created()).ok()?;
    Some(created.duration_since(UNIX_EPOCH).ok()?.as_nanos())
}
