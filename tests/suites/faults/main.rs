//! Tests that inject faults under load. Environment variables set the number of faults (the dose).
//!
//! `make test-all` runs a small dose, and `make faults DOSE=small` the same of the ignored tests.
//! `make faults` sets the variables of [`dose`] to the full doses, for which the promises hold, and
//! writes `tests/FAULTS.md`.
//!
//! ```text
//!   one node     kill  turn_commits  power  many  lost_end (in a cluster, too)
//!   a cluster    founder  owner  pause  network  parted  firewall  apps  moves  locks  clock  disk  health  registry  ingress
//!   small disks  full_disk
//!   pub/sub      events  event_fates
//!   workflows    workflows
//!   with keys    retries
//!   for an hour  hour
//!   checks       register (the actor)  history (its callers)  alarms (reminders)  ledger (one node)
//! ```

mod alarms;
mod apps;
mod clock;
mod disk;
mod dose;
mod event_fates;
mod events;
mod firewall;
mod founder;
mod full_disk;
mod health;
mod history;
mod hour;
mod ingress;
mod kill;
mod lag;
mod ledger;
mod load;
mod locks;
mod lost_end;
mod many;
mod moves;
mod network;
mod owner;
mod parted;
mod pause;
mod power;
mod register;
mod registry;
mod replays;
mod retention;
mod retries;
mod scene;
mod small_disk;
mod turn_commits;
mod wal;
mod workflows;
