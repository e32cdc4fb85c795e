//! Builds object_store's client for each service from a bucket's options.
//!
//! Without credentials, each of these clients would ask its platform's instance metadata service.
//! None is therefore built without credentials, unless `instance_credentials` is set.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use super::failure::{TRUST_HINT, causes};
use super::options::{Options, Service};
use super::{roles, unusable};
use crate::{StoreError, StoreErrorKind, StoreResult};

/// The options of S3 that are passed to object_store with the prefix `aws_`.
const PASSED_ON: [&str; 6] = [
    "region",
    "access_key_id",
    "secret_access_key",
    "session_token",
    "server_side_encryption",
    "sse_kms_key_id",
];

pub(super) struct Clients {
    pub(super) usual: Box<dyn ObjectStore>,
    /// The client for an S3 bucket with Object Lock, which requires a checksum header that other
    /// stores reject.
    pub(super) with_checksums: Option<Box<dyn ObjectStore>>,
}

/// The settings that all services share.
struct Connection {
    endpoint: Option<String>,
    client: ClientOptions,
    retry: RetryConfig,
}

pub(super) fn build(service: Service, bucket: &str, options: &Options) -> StoreResult<Clients> {
    let usual = match service {
        Service::S3 => return s3(bucket, options),
        Service::Google => google(bucket, options)?,
        Service::Azure => azure(bucket, options)?,
    };
    Ok(Clients {
        usual,
        with_checksums: None,
    })
}

/// Returns the source of the credentials that an S3 client with these options would use.
pub(super) fn aws_credentials(options: &Options) -> StoreResult<AwsCredentialProvider> {
    let client = built(s3_builder("unused", options)?.build())?;
    Ok(client.credentials().clone())
}

fn s3_builder(bucket: &str, options: &Options) -> StoreResult<AmazonS3Builder> {
    let has = |name: &str| options.text(name).is_some();
    let has_key = has("access_key_id") && has("secret_access_key");
    let mut role = Vec::new();
    if !uses_instance(options)? && !has_key {
        let hint = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the container a role";
        role = roles::of_aws().ok_or_else(|| no_credentials(hint))?;
    }
    if !options.text("region").is_none_or(is_name) {
        return Err(unusable("the region must be a name such as eu-west-1"));
    }
    let connection = Connection::new(options, !role.is_empty())?;
    // Objects are deleted one at a time, and some stores do not support bulk deletes.
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        .with_virtual_hosted_style_request(options.parsed("virtual_hosted", false)?)
        .with_client_options(connection.client)
        .with_retry(connection.retry);
    if let Some(endpoint) = connection.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    // object_store ignores a KMS key without a kind of encryption that uses one.
    if let Some(key_id) = options.text("sse_kms_key_id") {
        if options.text("server_side_encryption") == Some("AES256") {
            return Err(unusable("sse_kms_key_id cannot be used with AES256"));
        }
        builder = builder.with_sse_kms_encryption(key_id);
    }
    for name in PASSED_ON {
        let key = format!("aws_{name}").parse::<AmazonS3ConfigKey>().ok();
        if let Some((key, value)) = key.zip(options.text(name)) {
            builder = builder.with_config(key, value);
        }
    }
    for (key, value) in role {
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

fn s3(bucket: &str, options: &Options) -> StoreResult<Clients> {
    let builder = s3_builder(bucket, options)?;
    let usual = built(builder.clone().build())?;
    let builder = builder.with_credentials(usual.credentials().clone());
    let with_checksums = built(builder.with_checksum_algorithm(Checksum::SHA256).build())?;
    Ok(Clients {
        usual: Box::new(usual),
        with_checksums: Some(Box::new(with_checksums)),
    })
}

fn google(bucket: &str, options: &Options) -> StoreResult<Box<dyn ObjectStore>> {
    let uses_instance = uses_instance(options)?;
    let token = options.text("access_token");
    // Objects are deleted one at a time, and an endpoint may have only the XML API.
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true);
    if let Some(token) = token {
        builder = builder.with_bearer_token(token);
    } else if let Some(path) = roles::of_google() {
        builder = builder.with_application_credentials(path);
    } else if !uses_instance {
        return Err(no_credentials(
            "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account, or set the \
             option instance_credentials=true on Google Cloud",
        ));
    }
    let connection = Connection::new(options, token.is_none())?;
    if let Some(endpoint) = &connection.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let builder = builder.with_client_options(connection.client);
    let client = built(builder.with_retry(connection.retry).build())?;
    Ok(Box::new(client))
}

fn azure(container: &str, options: &Options) -> StoreResult<Box<dyn ObjectStore>> {
    let account = options.text("account").filter(|name| is_name(name));
    let account = account.ok_or_else(|| {
        unusable("the option account, or AZURE_STORAGE_ACCOUNT, must name a storage account")
    })?;
    let uses_instance = uses_instance(options)?;
    let given = |name: &str, key: AzureConfigKey| Some(vec![(key, options.text(name)?.to_owned())]);
    // With an explicit kind, object_store cannot fall back on the metadata service.
    let (kind, credentials) = if let Some(key) = given("account_key", AzureConfigKey::AccessKey) {
        ("access_key", key)
    } else if let Some(token) = given("sas_token", AzureConfigKey::SasKey) {
        ("sas_token", token)
    } else if let Some(role) = roles::of_azure() {
        role
    } else if uses_instance {
        ("managed_identity", Vec::new())
    } else {
        return Err(no_credentials(
            "set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, give the pod a workload identity, \
             or set the option instance_credentials=true on Azure",
        ));
    };
    let connection = Connection::new(options, !["access_key", "sas_token"].contains(&kind))?;
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(container)
        .with_credential_type(kind)
        .with_client_options(connection.client)
        .with_retry(connection.retry);
    if let Some(endpoint) = connection.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    for (key, value) in credentials {
        builder = builder.with_config(key, value);
    }
    Ok(Box::new(built(builder.build())?))
}

impl Connection {
    /// `fetches_tokens` says whether the client also contacts a service that issues credentials.
    fn new(options: &Options, fetches_tokens: bool) -> StoreResult<Connection> {
        let timeout = options.timeout()?;
        let mut client = ClientOptions::new().with_timeout(timeout);
        let mut endpoint = None;
        if let Some(text) = options.text("endpoint") {
            let url = reqwest::Url::parse(text).ok().filter(|url| {
                ["http", "https"].contains(&url.scheme())
                    && url.domain().is_none_or(is_name)
                    && !text.contains(['@', '?', '#'])
            });
            let url = url.ok_or_else(|| {
                unusable("the endpoint must have the form https://HOST or http://HOST:PORT")
            })?;
            // A machine without CA certificates must still be able to reach a store without TLS.
            let is_plain = url.scheme() == "http";
            client = client
                .with_allow_http(is_plain)
                .with_no_system_certificates(is_plain && !fetches_tokens);
            endpoint = Some(url.as_str().trim_end_matches('/').to_owned());
        }
        let retry = RetryConfig {
            max_retries: options.retries()?,
            retry_timeout: timeout * 2,
            ..RetryConfig::default()
        };
        Ok(Connection {
            endpoint,
            client,
            retry,
        })
    }
}

fn uses_instance(options: &Options) -> StoreResult<bool> {
    options.parsed("instance_credentials", false)
}

fn built<T>(client: object_store::Result<T>) -> StoreResult<T> {
    client.map_err(|error| match causes(&error) {
        why if why.contains("CA certificates") => unusable(why).hint(TRUST_HINT),
        why => unusable(why),
    })
}

fn no_credentials(hint: &str) -> StoreError {
    StoreError {
        kind: StoreErrorKind::Denied,
        what: "there are no credentials for the archive".to_owned(),
        why: None,
        hint: Some(hint.to_owned()),
    }
}

pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}
