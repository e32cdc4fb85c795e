//! Commands for short runs of Kafka's Java tools and of the programs in `compat-tests/clients`.
//!
//! Most of such a run is the JVM's start. The JVM therefore maps the class-data sharing archive
//! that `scripts/clients` has written. It runs without the archive if that is missing or out of
//! date.

use ottla_testkit::process::cache;
use std::process::Command;

/// Returns a command with the current Kafka jars. The caller adds the main class.
pub fn current() -> Command {
    command("clients/java", "kafka/cp")
}

/// Returns a command with the Java client 2.8. The caller adds the main class.
pub fn of_client_2_8() -> Command {
    command("clients/java-2.8", "clients/java-2.8")
}

fn command(programs: &str, jars: &str) -> Command {
    let (programs, jars) = (cache().join(programs), cache().join(jars));
    let (programs, jars) = (programs.display(), jars.display());
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"]);
    java.arg(format!("-XX:SharedArchiveFile={programs}/classes.jsa"));
    java.args([
        "-Xlog:cds*=off",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
    ]);
    // The class path must begin with that of the archive.
    java.arg("-cp").arg(format!("{jars}/*:{programs}"));
    java
}
