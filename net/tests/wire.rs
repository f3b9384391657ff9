//! The codec: against another implementation, and under hostile bytes.

#[path = "wire/bounds.rs"]
mod bounds;
#[path = "wire/counting.rs"]
mod counting;
#[path = "../fuzz/entries.rs"]
mod entries;
#[path = "wire/frames.rs"]
mod frames;
#[path = "wire/oracle.rs"]
mod oracle;
