//! Key stores and certificates.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    security::fuzz::keystore(data);
});
