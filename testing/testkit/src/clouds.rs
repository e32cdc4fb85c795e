//! Stand-ins for Azure Blob Storage and Google Cloud Storage on loopback, each with one bucket.
//!
//! Azure's is Azurite, Microsoft's emulator. Google's is our own mock.

use crate::ports::free_port;
use crate::process::{cache, run};
use crate::wait::eventually;
use anyhow::{Context as _, Result, ensure};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

const ACCOUNT: &str = "archiver";
/// The Base64 of "key-of-the-test-account".
const ACCOUNT_KEY: &str = "a2V5LW9mLXRoZS10ZXN0LWFjY291bnQ=";

/// A running server. It is killed when it is dropped.
pub struct Cloud {
    /// The URL of a prefix in the bucket `backups`, with the endpoint.
    pub url: String,
    /// The name and the value of the store option that has the credentials.
    pub secret: (String, String),
    child: Child,
}

impl Cloud {
    /// Needs [`crate::needs::AZURITE`] and [`crate::needs::PYTHON3`].
    pub fn azure() -> Result<Cloud> {
        let port = free_port()?.to_string();
        let child = Command::new("node")
            .arg(cache().join("azurite/node_modules/azurite/dist/src/blob/main.js"))
            .args(["--blobHost", "127.0.0.1", "--blobPort", &port, "--silent"])
            .args(["--inMemoryPersistence", "--disableTelemetry"])
            .arg("--skipApiVersionCheck")
            .env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{ACCOUNT_KEY}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()?;
        let endpoint = format!("http://127.0.0.1:{port}/{ACCOUNT}");
        let cloud = Cloud {
            url: format!("az://backups/a?account={ACCOUNT}&endpoint={endpoint}"),
            secret: ("account_key".to_owned(), ACCOUNT_KEY.to_owned()),
            child,
        };
        eventually(|| {
            let mut create = Command::new("python3");
            create.args(["-c", include_str!("clouds/container.py")]);
            let output = run(create.args([port.as_str(), ACCOUNT, ACCOUNT_KEY]), b"")?;
            ensure!(output.status.success(), "no container: {}", output.all());
            Ok(())
        })?;
        Ok(cloud)
    }

    /// Needs [`crate::needs::PYTHON3`].
    pub fn google() -> Result<Cloud> {
        let child = Command::new("python3")
            .args(["-c", include_str!("clouds/bucket.py")])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut cloud = Cloud {
            url: "gs://backups/a?endpoint=http://127.0.0.1:".to_owned(),
            secret: ("access_token".to_owned(), "test-token".to_owned()),
            child,
        };
        let output = cloud.child.stdout.take().context("the output is piped")?;
        let port = BufReader::new(output).lines().next();
        cloud.url += &port.context("the mock has not started")??;
        Ok(cloud)
    }
}

impl Drop for Cloud {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
