//! The identity of a data directory, which lasts as long as its data.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use engine::env::real::DataLock;
use engine::ids::BrokerId;

use super::{Failed, sealed};

/// Kafka's name for the file with a directory's identity.
const IDENTITY_FILE: &str = "meta.properties";

/// An identity file is a few lines; anything longer is something else.
const IDENTITY_BYTES_MAX: u64 = 4_096;

/// The line of an identity that no cluster has confirmed.
const NOT_JOINED: &str = "joined=no\n";

/// The owner of the data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster's id, printable and without spaces.
    pub cluster: String,
    /// The node within it.
    pub node: BrokerId,
}

/// Compares the directory with this node, and returns the identity that holds. Needs the lock.
///
/// A directory without an identity gets one: of `cluster`, or of a cluster named by `fresh` where
/// none was configured. It is durable before this returns. A configured one may be a mistake: it can
/// be corrected until the cluster has let the node in ([`keep_identity`]).
pub(super) fn check_identity(
    _lock: &DataLock,
    dir: &Path,
    cluster: Option<&str>,
    node: BrokerId,
    fresh: impl FnOnce() -> String,
) -> Result<Identity, Failed> {
    if let Some(found) = stored_identity(dir, cluster, node)? {
        return Ok(found);
    }
    let is_kept = cluster.is_none();
    let identity = Identity { cluster: cluster.map_or_else(fresh, str::to_owned), node };
    write(dir, &identity, is_kept)
        .map_err(|source| Failed::DataDir { dir: dir.to_owned(), source })?;
    Ok(identity)
}

/// The identity of a directory, unless it has none or one that can still be corrected. Fails if it is another node's.
pub(super) fn stored_identity(
    dir: &Path,
    cluster: Option<&str>,
    node: BrokerId,
) -> Result<Option<Identity>, Failed> {
    let found = read(dir, &dir.join(IDENTITY_FILE))?;
    let Some((found, _)) = found.filter(|(_, is_kept)| *is_kept || cluster.is_none()) else {
        return Ok(None);
    };
    if let Some(expected) = cluster
        && expected != found.cluster
    {
        let (found, expected) = (found.cluster, expected.to_owned());
        return Err(Failed::OtherCluster { dir: dir.to_owned(), found, expected });
    }
    if node != found.node {
        return Err(Failed::OtherNode { dir: dir.to_owned(), found: found.node, expected: node });
    }
    Ok(Some(found))
}

/// The cluster has let this node in: from now on the directory belongs to it.
pub(super) fn keep_identity(
    _lock: &DataLock,
    dir: &Path,
    identity: &Identity,
) -> Result<(), Failed> {
    let path = dir.join(IDENTITY_FILE);
    match read(dir, &path)? {
        Some((_, true)) => Ok(()),
        _ => write(dir, identity, true)
            .map_err(|source| Failed::DataDir { dir: dir.to_owned(), source }),
    }
}

/// The identity of a directory, and whether it is permanent.
fn read(dir: &Path, path: &Path) -> Result<Option<(Identity, bool)>, Failed> {
    let failed = |source| Failed::DataDir { dir: dir.to_owned(), source };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let mut bytes = Vec::new();
    file.take(IDENTITY_BYTES_MAX).read_to_end(&mut bytes).map_err(failed)?;
    if is_written_by_kafka(&String::from_utf8_lossy(&bytes)) {
        return Err(Failed::KafkaData { dir: dir.to_owned() });
    }
    let damaged = |problem| Failed::IdentityDamaged { file: path.to_owned(), problem };
    parse(&bytes).map(Some).map_err(damaged)
}

/// Whether this is the text of Kafka's `meta.properties`. Ours has a heading and a checksum; damage rarely takes both.
pub fn is_written_by_kafka(text: &str) -> bool {
    text.contains("version=") && !text.contains("# Whose data") && !text.contains("crc32c=")
}

/// The file's content, up to and including the line before the checksum.
fn body(identity: &Identity, is_kept: bool) -> String {
    let joined = if is_kept { "" } else { NOT_JOINED };
    format!(
        "# Whose data this is. Do not copy it to another node.\n\
         version=1\ncluster.id={}\nnode.id={}\n{joined}",
        identity.cluster, identity.node
    )
}

fn parse(bytes: &[u8]) -> Result<(Identity, bool), &'static str> {
    let body = sealed::body_of(bytes)?;
    let value = |key| sealed::value(body, key);
    if value("version") != Some("1") {
        return Err("it was written by another version");
    }
    let cluster = value("cluster.id").ok_or("it names no cluster")?.to_owned();
    let node = value("node.id").and_then(|id| id.parse().ok()).ok_or("it names no node")?;
    Ok((Identity { cluster, node: BrokerId(node) }, !body.ends_with(NOT_JOINED)))
}

fn write(dir: &Path, identity: &Identity, is_kept: bool) -> io::Result<()> {
    sealed::replace(dir, IDENTITY_FILE, |_| body(identity, is_kept))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn check(dir: &Path, cluster: Option<&str>, node: i32) -> Result<Identity, Failed> {
        let lock = DataLock::take(dir)?;
        check_identity(&lock, dir, cluster, BrokerId(node), || "fresh-id".into())
    }

    #[test]
    fn a_directory_that_cannot_be_is_named() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("file");
        fs::write(&file, b"").unwrap();
        let error = Failed::from(DataLock::take(&file.join("dir")).unwrap_err());
        assert!(matches!(error, Failed::DataDir { .. }));
        assert!(error.to_string().contains("file/dir"), "{error}");
    }

    #[test]
    fn an_identity_is_given_once_and_holds() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        let first = check(dir, None, 1).unwrap();
        assert_eq!(first, Identity { cluster: "fresh-id".into(), node: BrokerId(1) });
        assert_eq!(check(dir, Some("fresh-id"), 1).unwrap(), first);
        assert_eq!(check(dir, None, 1).unwrap(), first);
        assert!(matches!(check(dir, Some("other"), 1), Err(Failed::OtherCluster { .. })));
        let error = check(dir, None, 2).unwrap_err();
        assert!(matches!(error, Failed::OtherNode { found: BrokerId(1), .. }));
        assert!(error.to_string().contains("node.id=1"), "{error}");
        let names: Vec<_> = fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name()).collect();
        assert_eq!(names.len(), 2, "{names:?}");
    }

    #[test]
    fn a_mistyped_cluster_can_be_corrected_until_the_node_is_in() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        check(dir, Some("mistyped"), 1).unwrap();
        let right = check(dir, Some("right"), 1).unwrap();
        assert_eq!(right.cluster, "right");
        let lock = DataLock::take(dir).unwrap();
        keep_identity(&lock, dir, &right).unwrap();
        drop(lock);
        assert!(matches!(check(dir, Some("mistyped"), 1), Err(Failed::OtherCluster { .. })));
        assert_eq!(check(dir, Some("right"), 1).unwrap(), right);
    }

    #[test]
    fn kafkas_directory_is_named_as_such_and_left_alone() {
        let place = tempfile::tempdir().unwrap();
        let text = "#\n#Mon Jan 05 10:00:00 UTC 2026\ncluster.id=c\nnode.id=1\nversion=1\n";
        fs::write(place.path().join(IDENTITY_FILE), text).unwrap();
        assert!(matches!(check(place.path(), Some("c"), 1), Err(Failed::KafkaData { .. })));
        assert_eq!(fs::read_to_string(place.path().join(IDENTITY_FILE)).unwrap(), text);
    }

    #[test]
    fn any_damage_is_seen_and_never_repaired() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path();
        check(dir, Some("c"), 7).unwrap();
        let path = dir.join(IDENTITY_FILE);
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() - 1 {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, &bad).unwrap();
            let outcome = check(dir, Some("c"), 7);
            assert!(matches!(outcome, Err(Failed::IdentityDamaged { .. })), "bit at {at}");
        }
        for cut in 0..good.len() - 1 {
            fs::write(&path, &good[..cut]).unwrap();
            let outcome = check(dir, Some("c"), 7);
            assert!(matches!(outcome, Err(Failed::IdentityDamaged { .. })), "cut at {cut}");
        }
        fs::write(&path, &good).unwrap();
        check(dir, Some("c"), 7).unwrap();
    }
}
