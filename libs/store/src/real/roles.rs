//! Credentials that the platform issues and renews, such as a web identity, and files with keys.
//!
//! They are configured only through the environment variables that the platform sets. As options,
//! they would let a URL send any file on this machine to any host.

use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::azure::AzureConfigKey;

type Variable = (&'static str, Key);

/// For each kind of credentials, the required and the optional variables.
const KINDS: [(&[Variable], &[Variable]); 3] = [
    (
        &[
            ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
            ("AWS_ROLE_ARN", Key::RoleArn),
        ],
        &[
            ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
            ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
        ],
    ),
    (
        &[(
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            Key::ContainerCredentialsRelativeUri,
        )],
        &[],
    ),
    (
        &[
            (
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                Key::ContainerCredentialsFullUri,
            ),
            (
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
                Key::ContainerAuthorizationTokenFile,
            ),
        ],
        &[],
    ),
];

/// Returns the options of the first kind whose required variables are all set. With an incomplete
/// set, the library would contact the EC2 instance metadata service.
pub(super) fn of_aws() -> Option<Vec<(Key, String)>> {
    KINDS
        .iter()
        .find_map(|(needed, optional)| read_all(needed, optional))
}

/// Returns the path of a file with a service account's key or a user's refresh token.
pub(super) fn of_google() -> Option<String> {
    read("GOOGLE_APPLICATION_CREDENTIALS")
}

/// Returns object_store's name for the kind of credentials, and their options.
pub(super) fn of_azure() -> Option<(&'static str, Vec<(AzureConfigKey, String)>)> {
    let client = ("AZURE_CLIENT_ID", AzureConfigKey::ClientId);
    let tenant = ("AZURE_TENANT_ID", AzureConfigKey::AuthorityId);
    let host = ("AZURE_AUTHORITY_HOST", AzureConfigKey::AuthorityHost);
    let file = (
        "AZURE_FEDERATED_TOKEN_FILE",
        AzureConfigKey::FederatedTokenFile,
    );
    let secret = ("AZURE_CLIENT_SECRET", AzureConfigKey::ClientSecret);
    [("workload_identity", file), ("client_secret", secret)]
        .into_iter()
        .find_map(|(kind, proof)| Some((kind, read_all(&[client, tenant, proof], &[host])?)))
}

fn read_all<K: Copy>(needed: &[(&str, K)], optional: &[(&str, K)]) -> Option<Vec<(K, String)>> {
    let pair = |(name, key): &(&str, K)| Some((*key, read(name)?));
    let mut all: Vec<_> = needed.iter().map(pair).collect::<Option<_>>()?;
    all.extend(optional.iter().filter_map(pair));
    Some(all)
}

fn read(variable: &str) -> Option<String> {
    std::env::var(variable)
        .ok()
        .filter(|value| !value.is_empty())
}
