//! The release and the commit of this binary.

/// The commit that it was built from: `unknown` without a repository, and `debug` in such a build.
pub(crate) const COMMIT: &str = env!("RINGBOLT_COMMIT");

/// Both, as `--version` prints them.
pub(crate) const LONG: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (", env!("RINGBOLT_COMMIT"), ")");
