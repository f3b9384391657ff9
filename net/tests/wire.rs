//! The codec: against another implementation, under hostile bytes, and against `net/API.md`.

#[path = "wire/api_list.rs"]
mod api_list;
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
