//! OAUTHBEARER messages, claims and JWKS.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    security::fuzz::jwt(data);
});
