//! Credentials that the platform issues and renews: web identity and container credentials.
//!
//! They are configured only through the environment variables that the platform sets. As options,
//! they would let a URL send any file on this machine to any host.

use object_store::aws::AmazonS3ConfigKey as Key;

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
pub(super) fn of_environment() -> Option<Vec<(Key, String)>> {
    let read = |(name, key): &Variable| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty())?;
        Some((*key, value))
    };
    KINDS.iter().find_map(|(needed, optional)| {
        let mut all: Vec<_> = needed.iter().map(read).collect::<Option<_>>()?;
        all.extend(optional.iter().filter_map(read));
        Some(all)
    })
}
