//! The S3 server of the tests, and a proxy that injects faults.

pub mod proxy;

pub use ottla_testkit::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
