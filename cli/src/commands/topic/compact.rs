//! `ottla topic compact`: asks a broker to compact a topic now. The Kafka protocol has no such
//! request, so the command uses HTTP.

use clap::Args;
use serde_json::Value;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient, path_segment};
use crate::output::{Table, cells};

const HTTP_HINT: &str = "use --http with the HTTP address that the broker prints at startup";

#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// Names of the topics
    #[arg(required = true)]
    topics: Vec<String>,
    /// HTTP address or URL of the broker [default: from the broker's ottla.http.listeners]
    #[arg(long, value_name = "HOST:PORT", env = "OTTLA_HTTP")]
    http: Option<String>,
}

pub(crate) fn run(args: &CompactArgs, client: &ClientArgs) -> Outcome {
    let properties = client.properties()?;
    let address = match &args.http {
        Some(address) => Address::named(address)?,
        None => Address::of_cluster(&mut client.connect()?, &properties)?.ok_or_else(|| {
            let what = "no broker reports an HTTP address";
            Fault::new("E1101", Exit::Unreachable, what).hint(HTTP_HINT)
        })?,
    };
    let site = HttpClient::new(address, &properties, client.timeout)?;
    let address = &site.address.url;
    let mut table = Table::new(&["topic", "partitions", "status"]);
    for topic in &args.topics {
        let path = format!("/admin/topics/{}/compact", path_segment(topic));
        let (status, answer) = site.json("POST", &path).map_err(|why| {
            let what = format!("the HTTP request to {address} failed");
            Fault::new("E1101", Exit::Unreachable, what)
                .why(why)
                .hint(HTTP_HINT)
        })?;
        match status {
            202 => {}
            401 => return Err(refused(topic, status, &answer).hint(site.login_hint("--http"))),
            _ => return Err(refused(topic, status, &answer)),
        }
        let partitions = answer["partitions"].clone();
        table.row(cells![topic, partitions, "COMPACTION ASKED FOR"]);
    }
    table.print(client.output);
    Ok(())
}

fn refused(topic: &str, status: u16, answer: &Value) -> Fault {
    let (id, exit) = match status {
        401 => ("E1610", Exit::Auth),
        403 => ("E1611", Exit::Auth),
        404 => ("E1204", Exit::NotFound),
        409 => ("E1205", Exit::Conflict),
        _ => ("E1107", Exit::Failed),
    };
    let fault = Fault::new(id, exit, format!("could not compact topic \"{topic}\""));
    match answer["detail"].as_str() {
        Some(detail) => fault.why(detail),
        None => fault.why(format!("the broker returned HTTP status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refusals_are_told_apart_with_what_the_broker_says() {
        let missing = refused("t", 404, &json!({ "detail": "no such topic" }));
        assert_eq!(
            (missing.exit, missing.why.as_deref()),
            (Exit::NotFound, Some("no such topic"))
        );
        assert_eq!(refused("t", 409, &Value::Null).exit, Exit::Conflict);
    }
}
