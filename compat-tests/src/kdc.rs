//! MIT's Kerberos server on loopback, with its own realm, database and `krb5.conf`.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::Result;
use ottla_testkit::ports::free_port;
use ottla_testkit::process::run_ok;
use ottla_testkit::wait::eventually;
use tempfile::TempDir;

pub const REALM: &str = "OTTLA.TEST";

pub struct Kdc {
    folder: TempDir,
    process: Option<Child>,
}

impl Kdc {
    /// Starts a KDC whose tickets last `ticket_seconds`. It has the principals `kafka/localhost`,
    /// `kafka/admin`, `app` and `ops/alice`, each with a keytab.
    pub fn start(ticket_seconds: u64) -> Result<Kdc> {
        let folder = tempfile::tempdir()?;
        let (at, path) = (
            format!("127.0.0.1:{}", free_port()?),
            folder.path().display(),
        );
        // The KDC listens only on TCP, because a UDP socket reserves its port.
        let configuration = format!(
            "[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\n\
             dns_lookup_realm = false\ndns_canonicalize_hostname = false\nrdns = false\n\
             qualify_shortname = \"\"\nudp_preference_limit = 1\n\
             default_ccache_name = FILE:{path}/cache\n\
             [realms]\n{REALM} = {{\nkdc = {at}\nkdc_listen = \"\"\nkdc_tcp_listen = {at}\n\
             database_name = {path}/database\nkey_stash_file = {path}/stash\n\
             max_life = {ticket_seconds}s\n}}\n"
        );
        std::fs::write(folder.path().join("krb5.conf"), configuration)?;
        let mut kdc = Kdc {
            folder,
            process: None,
        };
        run_ok(
            kdc.command("/usr/sbin/kdb5_util")
                .args(["create", "-s", "-P", "test"]),
            b"",
        )?;
        for principal in ["kafka/localhost", "kafka/admin", "app", "ops/alice"] {
            kdc.administer(&["addprinc", "-randkey", "+requires_preauth", principal])?;
            kdc.replace_key(principal)?;
        }
        let mut server = kdc.command("/usr/sbin/krb5kdc");
        kdc.process = Some(server.arg("-n").stderr(Stdio::null()).spawn()?);
        eventually(|| kdc.kinit("app"))?;
        Ok(kdc)
    }

    pub fn configuration(&self) -> String {
        self.folder.path().join("krb5.conf").display().to_string()
    }

    /// Makes a program use this realm only.
    pub fn configure<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let names = ["KRB5_CONFIG", "KRB5_KDC_PROFILE"];
        command.envs(names.map(|name| (name, self.configuration())));
        // Cargo's library path has the librdkafka of these tests, which lacks GSSAPI.
        command
            .env_remove("KRB5CCNAME")
            .env_remove("LD_LIBRARY_PATH")
    }

    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        self.configure(&mut command);
        command
    }

    fn administer(&self, words: &[&str]) -> Result<()> {
        run_ok(self.command("/usr/sbin/kadmin.local").args(words), b"").map(drop)
    }

    pub fn keytab(&self, principal: &str) -> PathBuf {
        self.folder
            .path()
            .join(principal.replace('/', "-") + ".keytab")
    }

    /// Gives the principal a new key, and replaces its keytab with one that has only that key.
    pub fn replace_key(&self, principal: &str) -> Result<()> {
        let new = self.folder.path().join("new.keytab");
        self.administer(&["ktadd", "-k", &new.to_string_lossy(), principal])?;
        Ok(std::fs::rename(new, self.keytab(principal))?)
    }

    /// Fills the default ticket cache.
    pub fn kinit(&self, principal: &str) -> Result<()> {
        let mut kinit = self.command("kinit");
        run_ok(
            kinit.arg("-kt").arg(self.keytab(principal)).arg(principal),
            b"",
        )
        .map(drop)
    }

    /// Returns a value of `sasl.jaas.config` with the principal's keytab.
    pub fn jaas(&self, principal: &str) -> String {
        format!(
            "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true \
             keyTab=\"{}\" principal=\"{principal}@{REALM}\";",
            self.keytab(principal).display()
        )
    }

    /// Sends a signal such as `-STOP`, after which the KDC accepts connections and never answers.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let pid = self
            .process
            .as_ref()
            .map(|process| process.id().to_string());
        run_ok(Command::new("kill").arg(signal).args(pid), b"").map(drop)
    }
}

impl Drop for Kdc {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
