//! Logs in to Amazon MSK with IAM. The token is a URL that is presigned with Signature Version 4.
//! MSK accepts it as OAUTHBEARER on the port of AWS_MSK_IAM, so both mechanisms are served by it.

use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ottla_security::sasl::{Login, Mechanism, SettingError, TokenSigner};
use ottla_security::{Secret, jaas};
use ottla_store::{AwsCredentials, AwsKey, StoreErrorKind};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};

use super::Properties;

const JAAS: &str = "sasl.jaas.config";
const HANDLERS: [&str; 2] = [
    "sasl.login.callback.handler.class",
    "sasl.client.callback.handler.class",
];
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const LIFETIME_SECONDS: u32 = 900;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

const KEY_ID: &str = "awsAccessKeyId";
const SECRET_KEY: &str = "awsSecretAccessKey";
/// The options of the login module, each with its name among the options of a bucket.
const CREDENTIALS: [(&str, &str); 4] = [
    (KEY_ID, "access_key_id"),
    (SECRET_KEY, "secret_access_key"),
    ("awsSessionToken", "session_token"),
    ("awsInstanceCredentials", "instance_credentials"),
];
/// If these options of AWS's Java library were ignored, the client would log in as someone else.
const UNSUPPORTED: [&str; 2] = ["awsProfileName", "awsRoleArn"];
const EXPORT_HINT: &str = "`aws configure export-credentials --format env` prints a profile's key";

/// Client properties that ask for IAM.
pub(crate) struct Settings<'a>(&'a Properties);

impl<'a> Settings<'a> {
    pub(crate) fn of(properties: &'a Properties) -> Option<Settings<'a>> {
        let get = |key: &str| properties.get(key).map(|value| value.trim());
        let mechanism = get("sasl.mechanism").or_else(|| get("sasl.mechanisms"))?;
        let mut handlers = HANDLERS.into_iter().filter_map(get);
        let has_handler = handlers.any(|class| class.starts_with("software.amazon.msk.auth.iam."));
        let is_bearer = Mechanism::named(mechanism) == Some(Mechanism::OauthBearer);
        let is_iam = mechanism.eq_ignore_ascii_case("AWS_MSK_IAM") || (is_bearer && has_handler);
        is_iam.then_some(Settings(properties))
    }

    /// Whether the properties have a key, so that none is taken from the process's environment.
    pub(crate) fn has_own_key(&self) -> bool {
        let options = self.options().unwrap_or_default();
        options.contains_key(KEY_ID) && options.contains_key(SECRET_KEY)
    }

    pub(super) fn login(&self) -> Result<Login, SettingError> {
        let refused = |why: String| SettingError::new(JAAS, why);
        let options = self.options()?;
        if let Some(name) = UNSUPPORTED.iter().find(|it| options.contains_key(**it)) {
            return Err(refused(format!("{name} is not supported; {EXPORT_HINT}")));
        }
        if options.contains_key(KEY_ID) != options.contains_key(SECRET_KEY) {
            return Err(refused(format!(
                "{KEY_ID} and {SECRET_KEY} must be given together"
            )));
        }
        let region = self.region(&options).ok_or_else(|| {
            refused("the region is unknown; set AWS_REGION or the option awsRegion".to_owned())
        })?;
        let mut given = vec![("region".to_owned(), region.clone())];
        for (name, of_bucket) in CREDENTIALS {
            given.extend(
                options
                    .get(name)
                    .map(|it| (of_bucket.to_owned(), it.clone())),
            );
        }
        let credentials = AwsCredentials::new(&given).map_err(|error| match error.kind {
            StoreErrorKind::Denied => refused(format!(
                "there are no AWS credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY \
                 ({EXPORT_HINT}), give the container a role, or add awsInstanceCredentials=true \
                 on EC2"
            )),
            _ => refused(error.why.unwrap_or(error.what)),
        })?;
        Ok(Login {
            signer: Some(Arc::new(Signer {
                credentials,
                region,
            })),
            ..Login::new(Mechanism::OauthBearer, "", Secret::new(""))
        })
    }

    fn options(&self) -> Result<Properties, SettingError> {
        let module = self.0.get(JAAS).map(|line| jaas::line(line)).transpose();
        let module = module.map_err(|error| SettingError::new(JAAS, error.to_string()))?;
        let mut options = module.unwrap_or_default().options;
        options.retain(|_, value| !value.trim().is_empty());
        Ok(options)
    }

    /// The cluster's address precedes the environment, which may be that of another region.
    fn region(&self, options: &Properties) -> Option<String> {
        let of_address = self.0.get("bootstrap.servers").and_then(|it| region_of(it));
        let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"].map(|it| std::env::var(it).ok());
        let named = [options.get("awsRegion").cloned(), of_address];
        named
            .into_iter()
            .chain(variables)
            .flatten()
            .find(|it| !it.is_empty())
    }
}

fn region_of(bootstrap: &str) -> Option<String> {
    let bootstrap = bootstrap.to_ascii_lowercase();
    let labels = Vec::from_iter(bootstrap.split('.'));
    labels.windows(3).find_map(|labels| match labels {
        ["kafka" | "kafka-serverless", region, "amazonaws"] => Some((*region).to_owned()),
        _ => None,
    })
}

#[derive(Debug)]
struct Signer {
    credentials: AwsCredentials,
    region: String,
}

impl TokenSigner for Signer {
    fn token(&self) -> Result<Secret, String> {
        let key = self.credentials.key();
        let key = key.map_err(|why| format!("cannot get AWS credentials: {why}"))?;
        let url = presigned_url(&key, &self.region, SystemTime::now());
        Ok(Secret::new(BASE64_URL_SAFE_NO_PAD.encode(url)))
    }
}

fn presigned_url(key: &AwsKey, region: &str, now: SystemTime) -> String {
    let time = humantime::format_rfc3339_seconds(now)
        .to_string()
        .replace(['-', ':'], "");
    let host = format!("kafka.{region}.amazonaws.com");
    let scope = format!("{}/{region}/kafka-cluster/aws4_request", &time[..8]);
    // The signature needs the parameters in the order of their names.
    let parameters = [
        ("Action", Some("kafka-cluster:Connect".to_owned())),
        ("X-Amz-Algorithm", Some(ALGORITHM.to_owned())),
        ("X-Amz-Credential", Some(format!("{}/{scope}", key.key_id))),
        ("X-Amz-Date", Some(time.clone())),
        ("X-Amz-Expires", Some(LIFETIME_SECONDS.to_string())),
        ("X-Amz-Security-Token", key.token.clone()),
        ("X-Amz-SignedHeaders", Some("host".to_owned())),
    ];
    let pairs = parameters.into_iter().filter_map(|(name, value)| {
        Some(format!("{name}={}", utf8_percent_encode(&value?, ESCAPED)))
    });
    let query = Vec::from_iter(pairs).join("&");
    let hash = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hash(""));
    let signed = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hash(&request));
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes())
            .as_ref()
            .to_vec()
    };
    let signing_key = scope
        .split('/')
        .fold(format!("AWS4{}", key.secret_key).into_bytes(), sign);
    let signature = hex(&sign(signing_key, &signed));
    let version = env!("CARGO_PKG_VERSION");
    format!("https://{host}/?{query}&X-Amz-Signature={signature}&User-Agent=ottla%2F{version}")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_read_from_the_address_of_a_cluster() {
        for (address, region) in [
            (
                "b-1.kafka.x.c2.kafka.eu-west-1.amazonaws.com:9098,b:1",
                Some("eu-west-1"),
            ),
            (
                "boot-x.c1.kafka-serverless.us-east-2.amazonaws.com",
                Some("us-east-2"),
            ),
            (
                "b-1.x.kafka.cn-north-1.amazonaws.com.cn:9098",
                Some("cn-north-1"),
            ),
            ("kafka.shop.example:9098", None),
        ] {
            assert_eq!(region_of(address).as_deref(), region);
        }
    }
}
