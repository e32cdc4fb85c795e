//! Benchmarks schema registry lookups among a thousand versions, compared with the cheapest HTTP
//! route.

use std::process::Command;

use anyhow::Result;
use serde_json::json;

use crate::http::{press, printed};
use crate::peer::{Kind, Peer};
use crate::runner::Run;

const VERSIONS: u32 = 1_000;
const SUBJECT: &str = "/schema-registry/subjects/orders-value";

/// The body that registers a record of twenty fields.
fn version(number: u32) -> String {
    let field = |n| json!({"name": format!("field{n}"), "type": "long", "default": 0});
    let fields: Vec<_> = (number..number + 20).map(field).collect();
    let schema = json!({"type": "record", "name": "Order", "fields": fields});
    json!({"schema": schema.to_string()}).to_string()
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let mut peer = Peer::start(Kind::Ottla, run.places)?;
    let url = format!("http://{}{SUBJECT}/versions", peer.http());
    for number in 0..VERSIONS {
        printed(Command::new("curl").args(["-sSf", "--json", &version(number), &url]))?;
    }
    let script = |name: &str, text: String| {
        let path = peer.folder().join(name);
        std::fs::write(&path, text).map(|()| path.display().to_string())
    };
    let any_id = format!(
        "function request() return wrk.format(nil, wrk.path .. math.random({VERSIONS})) end"
    );
    let any_id = script("id.lua", any_id)?;
    let by_text = format!(
        "wrk.method = 'POST' wrk.body = [=[{}]=]",
        version(VERSIONS / 2)
    );
    let by_text = script("text.lua", by_text)?;
    let lookups: [(&str, &str, &[&str]); 3] = [
        ("by id", "/schema-registry/schemas/ids/", &["-s", &any_id]),
        ("of the latest", &format!("{SUBJECT}/versions/latest"), &[]),
        ("by text", SUBJECT, &["-s", &by_text]),
    ];
    let rate = |path, options| press(&peer, path, options).map(|done| done.requests / done.seconds);
    for _ in 0..3 {
        let floor = rate("/health", &[])?;
        for (name, path, options) in lookups {
            let rate = rate(path, options)?;
            run.add(&format!("lookups {name} a second"), rate);
            run.add(&format!("lookups {name}, times /health"), rate / floor);
        }
    }
    peer.stop()?;
    Ok(())
}
