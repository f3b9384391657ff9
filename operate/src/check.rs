//! `ringbolt check`: examines a machine and its settings without starting a node.

pub mod security;
