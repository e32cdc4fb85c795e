//! AWS credentials for services other than S3. They are found and renewed like those of a bucket.

use std::sync::Arc;

pub use object_store::aws::AwsCredential as AwsKey;
use object_store::aws::AwsCredentialProvider;

use super::clients;
use super::failure::causes;
use super::options::{Options, Service};
use crate::StoreResult;

/// A broker waits only ten seconds for a login.
const LIMITS: &str = "timeout_ms=3000&retries=1";

#[derive(Debug)]
pub struct AwsCredentials(AwsCredentialProvider);

impl AwsCredentials {
    /// Takes the options of an S3 bucket, and contacts nobody.
    pub fn new(options: &[(String, String)]) -> StoreResult<AwsCredentials> {
        let _was_there = ottla_security::tls::provider().install_default();
        let options = Options::gather(Service::S3, LIMITS, options)?;
        clients::aws_credentials(&options).map(AwsCredentials)
    }

    /// Returns the current key. It blocks while a role's key is fetched, so it must not run on an
    /// async thread.
    pub fn key(&self) -> Result<Arc<AwsKey>, String> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().map_err(|it| it.to_string())?;
        let key = runtime.block_on(self.0.get_credential());
        runtime.shutdown_background();
        key.map_err(|error| causes(&error))
    }
}
