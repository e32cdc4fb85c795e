//! `broker.session.timeout.ms`, and the times that follow from it.

use std::time::Duration;

use ottla_config::Config;
use ottla_controller::version::Level;

/// Kafka's default.
const DEFAULT: Duration = Duration::from_secs(9);
/// The default of the releases below feature level 3.
const SHORT: Duration = Duration::from_millis(1_500);
/// A disk is never considered stalled sooner than this.
const DISK_STALL_MIN: Duration = Duration::from_secs(5);

/// The configured session timeout, if there is one.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionTimeout(pub Option<Duration>);

impl SessionTimeout {
    pub fn of(config: &Config) -> SessionTimeout {
        let configured = config.replication.session_timeout_ms;
        SessionTimeout(configured.map(Duration::from_millis))
    }

    /// Returns the time without heartbeats after which a broker is fenced.
    pub fn at(self, level: Level) -> Duration {
        let default = if level >= Level::LONG_SESSIONS {
            DEFAULT
        } else {
            SHORT
        };
        self.0.unwrap_or(default)
    }

    /// Returns how long a heartbeat extends the lease. It does not grow with the session, because
    /// a broker whose connections are reset looks as if it had exited, and is fenced at once.
    pub fn lease(self) -> Duration {
        without_drift(self.0.map_or(SHORT, |session| session.min(SHORT)))
    }

    /// Returns how long after the end of its lease a silent broker is still not fenced.
    pub(crate) fn after_lease(self, level: Level) -> Duration {
        without_drift(self.at(level)).saturating_sub(self.lease())
    }

    /// Returns how long a disk may stall before its partitions get other leaders.
    pub(crate) fn disk_stall(self, level: Level) -> Duration {
        self.at(level).clamp(DISK_STALL_MIN, DEFAULT)
    }

    /// Returns the heartbeat interval. An acknowledgement may wait for the peer's next heartbeat,
    /// so a lease renewal takes at most two intervals.
    pub fn heartbeat_interval(self) -> Duration {
        let session = self.0.unwrap_or(SHORT);
        (session / 6).clamp(Duration::from_millis(10), Duration::from_millis(250))
    }
}

/// The last eighth of a session is a margin for clock drift.
fn without_drift(session: Duration) -> Duration {
    session - session / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_grows_at_level_3_and_the_lease_does_not() {
        for (configured, level, expected) in [
            (None, 2, [1_500, 1_312, 0, 5_000]),
            (None, 3, [9_000, 1_312, 6_562, 9_000]),
            (Some(1_500), 3, [1_500, 1_312, 0, 5_000]),
            (Some(800), 3, [800, 700, 0, 5_000]),
            (Some(60_000), 2, [60_000, 1_312, 51_187, 9_000]),
        ] {
            let timeout = SessionTimeout(configured.map(Duration::from_millis));
            let level = Level(level);
            let times = [
                timeout.at(level),
                timeout.lease(),
                timeout.after_lease(level),
                timeout.disk_stall(level),
            ];
            assert_eq!(times.map(|time| time.as_millis()), expected);
        }
    }
}
