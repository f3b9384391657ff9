//! The engine's tests that know no real time. `SEED` and `SEEDS` choose the seeds.

mod crash;
mod crowds;
mod cut_copies;
mod damage;
mod descriptors;
mod exact_cuts;
mod kafka_bytes;
mod lookups;
mod model;
mod owners;
mod pauses;
mod races;
mod repair;
mod reserve;
mod routes;
mod setbacks;
mod starts;
mod store;
mod write_behind;
