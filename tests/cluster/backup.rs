//! Tests backups and restores. The bucket is a directory, except in `s3`.

mod cleaning;
pub(crate) mod fixture;
mod lag;
mod losses;
mod s3;
mod sources;
mod tool;
mod writer;
