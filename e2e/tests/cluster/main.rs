//! The basic scenarios with Druid in the dev cluster. They need etcd 3.6's image and the stores `s3` and `other-s3`.

mod basic;
mod compaction;
mod control;
mod documented;
mod examples;
mod platforms;
mod recovery;
mod tasks;
