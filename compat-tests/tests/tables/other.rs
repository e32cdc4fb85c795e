//! The other REST catalogs to which the brokers commit: SeaweedFS, and Iceberg's Java library.

use std::process::{Child, Stdio};

use ottla_testkit::broker::Settings;
use ottla_testkit::ports::free_port;

use super::catalog::{TABLE, curl};
use super::*;

/// A catalog with the prefix `lake`.
pub(super) struct Other {
    url: String,
    /// The Java process. It ends when its standard input is closed.
    java: Option<Child>,
}

impl Drop for Other {
    fn drop(&mut self) {
        let _ = self.java.as_mut().map(Child::wait);
    }
}

impl Other {
    pub(super) fn of_seaweedfs(s3: &S3) -> Result<Other> {
        let url = format!("http://127.0.0.1:{}", s3.catalog_port);
        let other = Other { url, java: None };
        let buckets = format!("http://127.0.0.1:{}/buckets", s3.port);
        other.request("PUT", &buckets, r#"{"name": "lake"}"#)?;
        Ok(other)
    }

    pub(super) fn of_java() -> Result<Other> {
        let (port, mut java) = (free_port()?, readers::java("ServeCatalog"));
        java.arg(port.to_string());
        java.stdin(Stdio::piped()).stderr(Stdio::null());
        let other = Other {
            url: format!("http://127.0.0.1:{port}"),
            java: Some(java.spawn()?),
        };
        eventually(|| other.request("GET", &format!("{}/v1/config", other.url), ""))?;
        Ok(other)
    }

    fn request(&self, method: &str, url: &str, body: &str) -> Result<Value> {
        let user = format!("{ACCESS_KEY}:{SECRET}");
        let mut options = vec!["--aws-sigv4", "aws:amz:us-east-1:s3tables", "-u", &user];
        options.extend(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        if self.java.is_some() {
            options = vec!["--oauth2-bearer", "of-the-test"];
        }
        let (status, answer) = curl(&options, method, url, body)?;
        ensure!(status < 300, "{method} {url}: {status} {answer}");
        Ok(answer)
    }

    fn call(&self, method: &str, table: &str, body: &str) -> Result<Value> {
        let url = format!("{}/v1/lake/namespaces/ottla/tables/{table}", self.url);
        self.request(method, url.trim_end_matches('/'), body)
    }

    pub(super) fn configure(&self, settings: Settings) -> Settings {
        let keys: &[_] = match self.java {
            Some(_) => &[
                ("oauth.client.id", "ottla"),
                ("oauth.client.secret", "hush"),
            ],
            None => &[
                ("prefix", "lake"),
                ("sigv4.service", "s3tables"),
                ("sigv4.region", "us-east-1"),
                ("sigv4.access.key.id", ACCESS_KEY),
                ("sigv4.secret.access.key", SECRET),
            ],
        };
        let settings = settings.with("ottla.table.catalog.url", &self.url);
        keys.iter().fold(settings, |settings, (key, value)| {
            settings.with(&format!("ottla.table.catalog.{key}"), value)
        })
    }

    pub(super) fn drop_table(&self, table: &str) -> Result<()> {
        self.call("DELETE", table, "").map(drop)
    }

    /// Waits until a table has the same snapshots as in the broker's catalog, and returns it.
    pub(super) fn followed(&self, http_address: &str, topic: &str, part: &str) -> Result<Loaded> {
        let name = if topic == STATE {
            "shop_orders_now"
        } else {
            "shop_log"
        };
        let name = format!("{name}{}", part.replace('~', "__"));
        eventually(|| {
            let ours = Loaded::from_broker(http_address, &format!("{topic}{part}"))?;
            let theirs = Loaded(self.call("GET", &name, "")?);
            let current = |it: &Loaded| it.0["metadata"]["current-snapshot-id"].clone();
            let is_equal = current(&ours) == current(&theirs) && ours.ids() == theirs.ids();
            ensure!(is_equal, "{}", theirs.0);
            Ok(theirs)
        })
    }

    pub(super) fn check_that_a_taken_name_is_left_alone(&self, broker: &Broker) -> Result<()> {
        let field = json!({"id": 1, "name": "a", "type": "int", "required": false});
        let table = json!({"name": "taken", "schema": {"type": "struct", "fields": [field]}});
        self.call("POST", "", &table.to_string())?;
        let before = self.call("GET", "taken", "")?;
        client::create_topic(broker.bootstrap(), "taken", 1, &TABLE)?;
        client::change(broker.bootstrap(), "taken", 0, "a=1")?;
        eventually(|| {
            let (_, health) = broker.http_get("/health")?;
            ensure!(health.contains("was not created by Ottla"), "{health}");
            Loaded::from_broker(&broker.http_address(), "taken")
        })?;
        ensure!(self.call("GET", "taken", "")? == before);
        Ok(())
    }
}
