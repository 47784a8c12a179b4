//! Endpoints that Dapr does not have: listing and deleting actors, reading state from outside, and
//! the commands for them.

mod actors;
mod commands;
mod early_builds;
mod export;
mod import;
mod moving;
mod reminders;
mod restore;
mod state;
mod turn_commits;
