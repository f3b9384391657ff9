//! Tries the bucket of tiered storage.

use std::hash::{BuildHasher, RandomState};

use config::tiering::BucketConfig;
use tiering::bucket::{Cause, Fault, Location, exercise};

use super::{Finding, Level, Section};

/// Puts, gets, lists and deletes one small object.
pub(crate) fn examine(config: &BucketConfig) -> Section {
    let opened = config.location.open().map_err(|why| Fault::new(Cause::Refused, why));
    let tried =
        opened.and_then(|it| exercise(&*it, &config.prefix, RandomState::new().hash_one(0)));
    let mut findings = vec![match tried {
        Ok(()) => {
            Finding::new("requests", Level::Ok, "An object was put, read, listed and deleted.")
        }
        Err(fault) => {
            let text = format!("Nothing can be uploaded, so the disks fill: {fault}.");
            Finding::new("requests", Level::Danger, text)
                .remedy(remedy(&config.location, fault.cause))
        }
    }];
    if let Location::Directory(_) = config.location {
        let text = "All brokers must see the same directory, and it is as safe as its disk.";
        findings.push(Finding::new("sharing", Level::Note, text));
    }
    Section { subject: config.location.to_string(), findings }
}

fn remedy(location: &Location, cause: Cause) -> &'static str {
    match (location, cause) {
        (Location::Directory(_), _) => {
            "Create the directory, and let the broker's user write to it."
        }
        (_, Cause::Denied) => {
            "Check the keys. Allow PutObject, GetObject, DeleteObject and ListBucket."
        }
        (_, Cause::WrongClock) => "Set this machine's clock, and keep it right with NTP.",
        (_, Cause::NoBucket) => "Create the bucket, or correct rsm.config.storage.s3.bucket.name.",
        (_, Cause::Throttled) => "Try again when the server is less busy.",
        _ => {
            "Check the endpoint, the region, the path style and the trust store under rsm.config.storage."
        }
    }
}
