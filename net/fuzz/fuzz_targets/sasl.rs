//! Tokens of PLAIN, and JAAS settings.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    security::fuzz::sasl(data);
});
