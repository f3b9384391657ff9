//! The messages of a SCRAM client.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    security::fuzz::scram(data);
});
