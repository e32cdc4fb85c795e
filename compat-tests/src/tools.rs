//! Runs Kafka's own command line tools repeatedly in one JVM, because each JVM start takes seconds
//! (`compat-tests/clients/ToolScript.java`).

use anyhow::{Context as _, Result, bail};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

/// The JVM, and the address of the broker that its tools connect to.
pub struct Tools {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    bootstrap: String,
}

impl Tools {
    pub fn start(bootstrap: &str) -> Result<Tools> {
        let mut command = crate::jvm::current();
        // The tools parse and print times in the JVM's time zone.
        command.arg("-Duser.timezone=UTC");
        let mut child = command
            .arg("ToolScript")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Tools {
            stdin: child.stdin.take().context("piped")?,
            stdout: BufReader::new(child.stdout.take().context("piped")?),
            child,
            bootstrap: bootstrap.to_owned(),
        })
    }

    /// Calls a tool by its name in `ToolScript.java`, and returns its output unchanged.
    pub fn call(&mut self, tool: &str, arguments: &str) -> Result<String> {
        let bootstrap = &self.bootstrap;
        writeln!(
            self.stdin,
            "{tool} --bootstrap-server {bootstrap} {arguments}"
        )?;
        let mut text = String::new();
        loop {
            let mut line = String::new();
            if self.stdout.read_line(&mut line)? == 0 {
                bail!("the tool ended at {arguments}:\n{text}");
            }
            if line == ".\n" {
                return Ok(text);
            }
            text.push_str(&line);
        }
    }
}

impl Drop for Tools {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
