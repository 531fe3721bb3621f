//! The tests of a single server. They are one program, so that they are linked once, and so that
//! those that compute use the time in which the others wait.

mod commands;
#[path = "repo/docs.rs"]
mod docs;
#[path = "fuzz/smoke.rs"]
mod fuzz_smoke;
mod persistence;
mod security;
mod server;
