//! Tests backups and restores. The bucket is a directory, except in `s3`.

mod cleaning;
mod deletions;
pub(crate) mod fixture;
mod lag;
mod losses;
mod s3;
mod sources;
mod timelines;
mod tool;
mod writer;
