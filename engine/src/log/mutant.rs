//! Mutants, which prove that the crash test detects bugs. Each of these, switched on in
//! [`super::Bounds::mutant`], must make the test fail within a thousand seeds (`scripts/mutants`).
//! They live here and not in a patch so that the proof runs with every test run, on the current
//! code. A release build has none ([`crate::mutants`]).

pub use crate::mutants::log::Mutant;
