//! What links report while their jobs hang.

use ottla_service::{Condition, Pause};
use ottla_testkit::wait::until;

use super::*;

/// A broker with two links. Every attempt of `hung` to reach its source blocks forever, and `torn`
/// has stopped its topic.
#[derive(Default)]
struct Broker {
    board: Board,
    state: Mutex<State>,
}

fn refused<T>() -> Outcome<T> {
    let what = "the connection was refused";
    Err(Error::new(
        Reason::ConnectFailed,
        ErrorKind::Unavailable,
        what,
    ))
}

impl Node for Broker {
    fn id(&self) -> i32 {
        1
    }

    fn fetch_bytes_max(&self) -> usize {
        1
    }

    fn board(&self) -> Board {
        self.board.clone()
    }

    fn live_brokers(&self) -> Vec<BrokerId> {
        vec![BrokerId(1)]
    }

    fn link_names(&self) -> Vec<String> {
        vec!["hung".to_owned(), "torn".to_owned()]
    }

    fn link(&self, name: &str) -> Option<Link> {
        Some(Link {
            name: name.to_owned(),
            state: *self.state.lock(),
            stopped: [(TopicId::ZERO.to_string(), "truncated".to_owned())].into(),
            ..Link::default()
        })
    }

    fn copies(&self, _: &str) -> Vec<LocalTopic> {
        Vec::from_iter(self.topic(TopicId::ZERO))
    }

    fn has_topic(&self, _: &str) -> bool {
        true
    }

    fn topic(&self, id: TopicId) -> Option<LocalTopic> {
        Some(LocalTopic {
            name: "orders".to_owned(),
            id,
            settings: Keys::new(),
            leaders: vec![1],
        })
    }

    fn is_purged(&self, _: TopicId) -> bool {
        false
    }

    fn losses(&self) -> Keys {
        Keys::new()
    }

    fn log_start_offset(&self, _: TopicId, _: i32) -> Option<i64> {
        Some(0)
    }

    fn last_append_ms(&self, _: TopicId, _: i32) -> Option<i64> {
        None
    }

    fn accepts_config(&self, _: &str, _: &str) -> bool {
        true
    }

    fn lists_own_keys(&self) -> bool {
        true
    }

    fn has_tier(&self) -> bool {
        false
    }

    fn connect(&self) -> Outcome<Cluster> {
        refused()
    }

    fn source_options(&self, link: &Link) -> Outcome<ClientOptions> {
        if link.name == "hung" {
            Signal::default().wait(0, None);
        }
        refused()
    }
}

#[test]
fn a_hung_link_is_overdue_until_it_is_paused_or_promoted_and_delays_no_other() {
    let broker = Arc::new(Broker::default());
    let links = Links::new(Arc::clone(&broker) as _);
    let change_to = |state| {
        *broker.state.lock() = state;
        links.look_again();
    };
    let in_an_hour = || broker.board.findings(now() + Duration::from_secs(3600));
    let condition_of = |name: &str| {
        let all = in_an_hour().into_iter();
        let mut all = all.filter(|it| it.condition != Condition::Unchecked);
        all.find(|it| it.subject.name == name)
            .map(|it| it.condition)
    };

    change_to(State::Following);
    for name in ["hung", "hung/orders"] {
        until(|| matches!(condition_of(name), Some(Condition::Overdue(_))));
    }
    until(|| match condition_of("torn/orders") {
        Some(Condition::Failing(failure)) => failure.cause == "truncated",
        _ => false,
    });

    change_to(State::Paused);
    let conditions = || Vec::from_iter(in_an_hour().into_iter().map(|it| it.condition));
    let stopped_topics = vec!["orders".to_owned()];
    let paused = [Pause::default(), Pause { stopped_topics }].map(Condition::Paused);
    until(|| conditions() == paused);

    change_to(State::Following);
    until(|| matches!(condition_of("hung/orders"), Some(Condition::Overdue(_))));

    change_to(State::Promoting);
    until(|| {
        let duties = in_an_hour().into_iter().map(|it| it.subject.duty);
        duties.eq(["the promotion"; 2])
    });

    change_to(State::Promoted);
    until(|| conditions().is_empty());
}

#[test]
fn a_link_that_has_stopped_is_unchecked_until_its_stop_is_reported() {
    let broker = Arc::new(Broker::default());
    let links = Links::new(Arc::clone(&broker) as _);
    links.look_again();
    until(|| {
        let findings = broker.board.findings(now());
        let has = |name: &str, is_wanted: fn(&Condition) -> bool| {
            let mut all = findings.iter();
            all.any(|it| it.subject.name == name && is_wanted(&it.condition))
        };
        assert!(has("hung", |it| *it == Condition::Unchecked));
        let is_unchecked = has("torn", |it| *it == Condition::Unchecked);
        assert!(is_unchecked || has("torn/orders", |it| matches!(it, Condition::Failing(_))));
        !is_unchecked
    });
}
