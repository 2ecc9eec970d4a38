//! Restores a cluster from its backup. A restore begins in `quorum/restore.rs`, when a new cluster elects its first controller.
//!
//! | step | runs on | code |
//! |---|---|---|
//! | 1. choose the point, and begin a new timeline | the active controller | `milena_backup::prepare` |
//! | 2. commit the restored metadata | the active controller | `quorum/restore.rs` |
//! | 3. create the logs | each broker, before log recovery | [`seed`] |
//! | 4. copy the remaining records into the new timeline | the active controller | `import` |

pub(super) mod import;
pub(crate) mod seed;
