//! Tests that what a client has opened with a stored credential ends with that credential.

use std::path::PathBuf;
use std::process::Child;

use ottla_security::credential::{ScramMechanism, token_password};
use ottla_testkit::wait::let_pass;

use super::*;

const SCRAM: Mechanism = Mechanism::Scram(ScramMechanism::Sha512);

struct Office {
    server: Server,
    http: String,
}

impl Office {
    fn start(more: &str) -> Office {
        let http = format!("127.0.0.1:{}", free_port());
        let more = format!(
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
            super.users=User:ANONYMOUS;User:admin;User:ann;User:bob
            group.initial.rebalance.delay.ms=0
            ottla.http.listeners=http://{http}
            {more}"
        );
        let mut server = Server::begin(false, &["admin", "helper"], &more);
        server.wait();
        server.fill();
        let office = Office { server, http };
        office.set_password("ann", "old");
        office.set_password("bob", "old");
        office
    }

    fn file(&self, name: &str) -> PathBuf {
        self.server.folder.path().join(name)
    }

    /// Runs a command as a PLAIN user. Returns whether it succeeded, and its output.
    fn ottla(&self, user: &str, line: &str) -> (bool, String) {
        let output = Command::new(OTTLA)
            .args(line.split(' '))
            .args([
                "-Xsecurity.protocol=SASL_PLAINTEXT",
                "-Xsasl.mechanism=PLAIN",
            ])
            .args(["-Xsasl.password=secret", &format!("-Xsasl.username={user}")])
            .args(["-b", &self.server.for_users])
            .current_dir(&self.server.folder)
            .output()
            .unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), said)
    }

    #[track_caller]
    fn admin(&self, line: &str) -> String {
        let (is_ok, said) = self.ottla("admin", line);
        assert!(is_ok, "{line}: {said}");
        said
    }

    fn set_password(&self, user: &str, password: &str) {
        std::fs::write(self.file("password"), password).unwrap();
        self.admin(&format!(
            "user create {user} --replace --password-from password"
        ));
    }

    fn connect(&self, login: Login) -> Option<Client> {
        let access = Access {
            login: Some(login),
            ..Access::default()
        };
        Client::open(&self.server.for_users, "test", TIMEOUT, &access).ok()
    }

    fn curl(&self, options: &str, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-sN", "-m170"]).args(options.split(' '));
        curl.arg(format!("{}{path}", self.http))
            .current_dir(&self.server.folder);
        curl
    }

    fn get(&self, options: &str, path: &str) -> String {
        String::from_utf8(self.curl(options, path).output().unwrap().stdout).unwrap()
    }

    /// Opens a connection, a stream, an HTTP consumer and a console session with the old password.
    fn open_all(&self, user: &'static str) -> Opened<'_> {
        let login = format!("-u{user}:old");
        let path = "/api/v1/topics/open/stream?from=earliest";
        let stream = self
            .curl(&format!("{login} -o {user}.stream"), path)
            .spawn()
            .unwrap();
        let join = format!(r#"{login} -d{{"consumer_id":"c","topics":["open"]}}"#);
        let joined = self.get(&join, &format!("/consumers/{user}"));
        assert!(joined.contains("assignment"), "{joined}");
        let session = format!(r#"-c {user}.cookies -d{{"user":"{user}","password":"old"}}"#);
        self.get(&session, "/api/v1/session");
        let client = self.connect(Login::new(SCRAM, user, Secret::new("old")));
        let mut opened = Opened {
            office: self,
            user,
            client: client.unwrap(),
            stream,
        };
        until(|| opened.streamed().contains("first"));
        assert_eq!(opened.are_open(), [true; 4]);
        opened
    }
}

struct Opened<'a> {
    office: &'a Office,
    user: &'static str,
    client: Client,
    stream: Child,
}

impl Opened<'_> {
    fn streamed(&self) -> String {
        let file = self.office.file(&format!("{}.stream", self.user));
        std::fs::read_to_string(file).unwrap_or_default()
    }

    fn are_open(&mut self) -> [bool; 4] {
        let user = self.user;
        let group = request!(DescribeGroupsRequest: groups = vec![text(user)]);
        let group = self.office.server.admin().call(5, &group).unwrap();
        [
            is_served(&mut self.client),
            self.stream.try_wait().unwrap().is_none(),
            !group.groups[0].members.is_empty(),
            (self
                .office
                .get(&format!("-b {user}.cookies"), "/api/v1/session"))
            .contains("User:"),
        ]
    }
}

impl Drop for Opened<'_> {
    fn drop(&mut self) {
        let _ = self.stream.kill();
        let _ = self.stream.wait();
    }
}

fn is_served(client: &mut Client) -> bool {
    client
        .call(1, &request!(MetadataRequest: topics = None))
        .is_ok()
}

#[test]
fn deleting_a_user_ends_all_that_it_has_opened_even_if_it_is_created_again() {
    ottla_testkit::require!(CURL);
    let office = Office::start("");
    let (mut ann, mut bob) = (office.open_all("ann"), office.open_all("bob"));
    let mut silent = office
        .connect(Login::new(SCRAM, "ann", Secret::new("old")))
        .unwrap();
    office.set_password("bob", "new");
    office.admin("user delete ann --yes");
    office.set_password("ann", "old");
    // The broker closes this connection although it sends nothing.
    let closed = silent.receive::<api::MetadataResponse>(1).unwrap_err();
    assert!(closed.to_string().contains("end of file"), "{closed}");
    until(|| ann.are_open() == [false; 4]);
    assert!(ann.streamed().contains("the user has been deleted"));
    // Without a limit on sessions, only the console notices a changed password.
    until(|| bob.are_open() == [true, true, true, false]);
}

#[test]
fn a_changed_password_ends_a_session_at_its_renewal() {
    ottla_testkit::require!(CURL);
    let office = Office::start("connections.max.reauth.ms=2000");
    let (mut ann, mut bob) = (office.open_all("ann"), office.open_all("bob"));
    office.set_password("ann", "new");
    until(|| ann.are_open() == [false; 4]);
    assert!(ann.streamed().contains("the password has been changed"));
    let_pass(Duration::from_millis(2500));
    assert_eq!(bob.are_open()[1..], [true; 3]);
}

#[test]
fn user_delete_lists_the_tokens_and_an_administrator_can_expire_them() {
    let office = Office::start("");
    let [mut of_ann, mut of_bob] = ["ann", "bob"].map(|user| {
        let mut owner = office
            .connect(Login::new(SCRAM, user, Secret::new("old")))
            .unwrap();
        let id = owner
            .call(2, &request!(CreateDelegationTokenRequest:))
            .unwrap()
            .token_id;
        let password = token_password(&Secret::new("secret"), &id);
        let login = Login {
            by_token: true,
            ..Login::new(SCRAM, &*id, password)
        };
        (office.connect(login).unwrap(), id)
    });
    let said = office.admin("user delete ann --yes");
    assert!(
        said.contains(&*of_ann.1) && said.contains("--expire-tokens"),
        "{said}"
    );
    assert!(
        !said.contains(&*of_bob.1) && is_served(&mut of_ann.0),
        "{said}"
    );

    office.server.add_acl("helper", "allow describe cluster");
    office
        .server
        .add_acl("helper", "allow describetokens user User:ann");
    let (is_ok, said) = office.ottla("helper", "user delete ann --yes --expire-tokens");
    assert!(!is_ok && said.contains("cannot expire"), "{said}");
    office.server.add_acl("helper", "allow alter cluster");
    office
        .server
        .add_acl("helper", "deny describetokens user User:ann");
    let (is_ok, said) = office.ottla("helper", "user delete ann --yes --expire-tokens");
    assert!(is_ok && said.contains("expired"), "{said}");
    until(|| !is_served(&mut of_ann.0));
    assert!(is_served(&mut of_bob.0));
}
