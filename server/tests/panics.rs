//! Tests of the server's panic hook. The hook terminates the process, so each case runs in a child
//! process: this test binary, with the case's name in an environment variable.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::Instant;

use ottla_broker::tasks::{Kind, one};
use ottla_config::LogFormat;
use ottla_replica::task::{Executor, Task};
use ottla_server::executor::TaskGroup;
use ottla_testkit::wait::{TIMEOUT, let_pass};
use rustix::process::{Resource, Rlimit, Signal, setrlimit};

use ottla_broker::observe::logging::{self, Output};
use ottla_broker::observe::panics::{catch, catch_async, install_hook};

const CASE: &str = "OTTLA_TEST_PANIC";
const TEST: &str = "panics::a_panic_ends_the_process_unless_it_belongs_to_one_client";

fn injected() {
    panic!("injected");
}

struct Panicking;

impl Task for Panicking {
    fn run(&mut self, _: &dyn Executor) -> Option<Instant> {
        injected();
        None
    }
}

fn run_case(case: &str) {
    let no_core_file = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    setrlimit(Resource::Core, no_core_file).unwrap();
    logging::init(LogFormat::Json, "off", None, Output::Stderr).unwrap();
    install_hook(|| std::thread::current().name() == Some("library"));
    let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
    let on_thread = |name: &str, work: fn()| {
        let thread = std::thread::Builder::new().name(name.to_owned());
        drop(thread.spawn(work).unwrap().join());
    };
    let later = || async {
        tokio::task::yield_now().await;
        injected();
    };
    match case {
        "thread" => on_thread("isr", injected),
        "row of the task table" => {
            let _group = TaskGroup::start("isr", Kind::Normal, one(Panicking)).unwrap();
            // The panic ends the process before this returns.
            let_pass(TIMEOUT);
        }
        "task" => drop(runtime.block_on(runtime.spawn(later()))),
        "blocking task" => drop(runtime.block_on(runtime.spawn_blocking(injected))),
        "thread after a request" => on_thread("net", || {
            catch(injected);
            injected();
        }),
        "library" => on_thread("library", injected),
        "request" => {
            let nested = || catch(|| ()).map(|()| injected());
            assert_eq!(catch(nested), None);
        }
        "connection" => {
            let ended = runtime.block_on(runtime.spawn(catch_async(later())));
            assert_eq!(ended.unwrap(), None);
        }
        other => unreachable!("{other}"),
    }
}

#[test]
fn a_panic_ends_the_process_unless_it_belongs_to_one_client() {
    if let Ok(case) = std::env::var(CASE) {
        return run_case(&case);
    }
    let fatal = [
        "thread",
        "row of the task table",
        "task",
        "blocking task",
        "thread after a request",
    ];
    for case in fatal.iter().chain(&["library", "request", "connection"]) {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", TEST]).env(CASE, case);
        let output = child.output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("panic: injected"), "{case}: {log}");
        let is_fatal = fatal.contains(case);
        assert_eq!(log.contains("fatal error"), is_fatal, "{case}: {log}");
        let expected = match is_fatal {
            true => (None, Some(Signal::ABORT.as_raw())),
            false => (Some(0), None),
        };
        let status = (output.status.code(), output.status.signal());
        assert_eq!(status, expected, "{case}: {log}");
    }
}
