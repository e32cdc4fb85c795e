//! A real S3 server, SeaweedFS, on loopback ports and in a temporary folder, with one bucket.

use crate::ports::free_port;
use crate::process::{TIME_LIMIT, cache, run};
use anyhow::{Result, ensure};
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub const BUCKET: &str = "backups";
pub const ACCESS_KEY: &str = "archiver";
pub const SECRET: &str = "secret-of-the-test-bucket";

pub struct S3 {
    pub port: u16,
    /// The port of its Iceberg REST catalog, or 0 if that is off.
    pub catalog_port: u16,
    child: Child,
    folder: tempfile::TempDir,
    /// The server's socket files, which no flag can move into the temporary directory.
    sockets: Vec<String>,
}

impl S3 {
    /// Starts the server. Call [`S3::wait_until_ready`] before using it.
    pub fn begin() -> Result<S3> {
        S3::begin_in(&std::env::temp_dir())
    }

    /// Like [`S3::begin`], with the data in a new folder below `parent`.
    pub fn begin_in(parent: &Path) -> Result<S3> {
        S3::spawn(parent, 0)
    }

    /// Like [`S3::begin`], with an Iceberg REST catalog.
    pub fn begin_with_catalog() -> Result<S3> {
        S3::spawn(&std::env::temp_dir(), free_port()?)
    }

    fn spawn(parent: &Path, catalog_port: u16) -> Result<S3> {
        let weed = cache().join("seaweedfs/bin/weed");
        let (folder, port) = (tempfile::tempdir_in(parent)?, free_port()?);
        let users = format!(
            r#"{{"identities": [{{
                "name": "{ACCESS_KEY}",
                "credentials": [{{"accessKey": "{ACCESS_KEY}", "secretKey": "{SECRET}"}}],
                "actions": ["Admin", "Read", "Write", "List"]
            }}]}}"#
        );
        std::fs::write(folder.path().join("users.json"), users)?;
        let arguments = format!(
            "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
             -master.peers=none -master.volumeSizeLimitMB=256 -volume.max=32 \
             -volume.minFreeSpace=1MiB -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock \
             -s3.config=users.json -s3.port.iceberg={catalog_port} -s3.port={port}"
        );
        let mut command = Command::new(weed);
        command.args(arguments.split(' ')).env_clear();
        for part in ["master", "volume", "filer"] {
            command.arg(format!("-{part}.port={}", free_port()?));
        }
        let mut sockets = Vec::new();
        for part in ["master", "volume", "filer", "s3"] {
            let port = free_port()?;
            command.arg(format!("-{part}.port.grpc={port}"));
            sockets.push(format!("/tmp/seaweedfs-{part}-grpc-{port}.sock"));
        }
        let log = File::create(folder.path().join("log"))?;
        command.current_dir(folder.path()).stdin(Stdio::null());
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(S3 {
            port,
            catalog_port,
            child,
            folder,
            sockets,
        })
    }

    /// Waits until the bucket exists and has accepted an object.
    pub fn wait_until_ready(&self) -> Result<()> {
        let began = Instant::now();
        for (path, body) in [("", ""), ("/ready", "yes")] {
            let mut put = self.curl(path);
            put.args(["-X", "PUT", "-H", "content-type: text/plain", "-d", body]);
            while !run(&mut put, b"")?.status.success() {
                let log = || std::fs::read_to_string(self.folder.path().join("log"));
                ensure!(began.elapsed() < TIME_LIMIT, "no S3 server:\n{}", log()?);
                std::thread::sleep(Duration::from_millis(200));
            }
        }
        Ok(())
    }

    /// Returns the text of the object at `path`, which begins with a slash.
    pub fn get(&self, path: &str) -> Result<String> {
        let output = run(&mut self.curl(path), b"")?;
        ensure!(output.status.success(), "{path}: {}", output.all());
        Ok(output.stdout)
    }

    fn curl(&self, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args("-sSf --noproxy * --aws-sigv4 aws:amz:us-east-1:s3".split(' '))
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["-u", &format!("{ACCESS_KEY}:{SECRET}")])
            .arg(format!("http://127.0.0.1:{}/{BUCKET}{path}", self.port));
        curl
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        for socket in &self.sockets {
            let _ = std::fs::remove_file(socket);
        }
    }
}
