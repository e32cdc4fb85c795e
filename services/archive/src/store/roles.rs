//! Credentials that the platform hands out and renews: web identities and those of containers.
//!
//! They come only from the variables that the platform sets. As options they would let a URL send
//! any file of this machine to any host.

use object_store::aws::AmazonS3ConfigKey as Key;

type Variable = (&'static str, Key);

/// Of each kind the variables that it needs, and those that it may have.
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

/// Of the first kind that is complete. With half of one, the library would ask the metadata
/// service of an EC2 instance.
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
