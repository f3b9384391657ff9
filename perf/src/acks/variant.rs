//! A variant of Ringbolt that runs beside the default one: `ringbolt:shards=2:io.runtime=epoll`.

use std::path::PathBuf;

/// The differences from the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variant {
    /// The text after `ringbolt:`.
    pub options: String,
    /// Replaces `--nodes`.
    pub nodes: Option<usize>,
    /// Replaces `--shards`.
    pub shards: Option<usize>,
    /// Replaces `--broker`.
    pub binary: Option<PathBuf>,
    /// Broker settings, as environment variables.
    pub environment: Vec<(String, String)>,
}

impl Variant {
    /// Parses `NAME=VALUE:…`.
    pub fn parse(options: &str) -> Result<Variant, String> {
        let mut variant = Variant { options: options.to_owned(), ..Variant::default() };
        for option in options.split(':') {
            match option.split_once('=') {
                Some(("nodes", count @ ("1" | "3"))) => variant.nodes = count.parse().ok(),
                Some(("nodes", _)) => return Err("nodes is 1 or 3".into()),
                Some(("shards", count)) => {
                    variant.shards = Some(count.parse().map_err(|_| "shards is a number")?);
                }
                Some(("broker", path)) => variant.binary = Some(path.into()),
                Some(("", _)) | None => return Err(format!("{option:?} is not NAME=VALUE")),
                Some((name, value)) => {
                    let name = format!("RINGBOLT_{}", name.to_uppercase().replace('.', "_"));
                    variant.environment.push((name, value.to_owned()));
                }
            }
        }
        Ok(variant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_the_harness_are_told_from_broker_settings() {
        let variant = Variant::parse("nodes=3:shards=2:broker=/a:io.runtime=epoll").expect("valid");
        assert_eq!((variant.nodes, variant.shards), (Some(3), Some(2)));
        assert_eq!(variant.binary, Some("/a".into()));
        assert_eq!(variant.environment, [("RINGBOLT_IO_RUNTIME".into(), "epoll".into())]);
        for bad in ["", "nodes=2", "shards=x", "shards", "=1"] {
            assert!(Variant::parse(bad).is_err(), "{bad}");
        }
    }
}
