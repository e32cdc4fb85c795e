//! Records what `kafka-share-groups`, `kafka-groups` and `kafka-console-share-consumer` print.

use anyhow::{Result, ensure};
use ottla_compat_tests::tools::Tools;
use ottla_testkit::recorded::Answers;

use super::Target;

/// Returns each call of `tools.txt` with its output. Ports, stack traces and column padding are
/// removed, and the lines are sorted, because the tools print some in hash map order.
pub(super) fn transcript(target: &Target<'_>) -> Result<Answers> {
    target.play(&super::script("tools-setup")?)?;
    let folder = tempfile::tempdir()?;
    let plan = folder.path().join("plan.csv");
    std::fs::write(&plan, "idle,0,3\nidle,1,500\n")?;
    let port = target.address.rsplit(':').next().unwrap_or_default();
    let mut tools = Tools::start(target.address)?;
    let mut printed = Vec::new();
    let script = super::script("tools")?;
    let calls = script.lines();
    for line in calls.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (call, fragment) = line.split_once(" => ").unwrap_or((line, ""));
        let (tool, arguments) = call.split_once(' ').unwrap_or((call, ""));
        let text = tools.call(tool, &arguments.replace("PLAN", &plan.to_string_lossy()))?;
        let lines = text.lines().filter(|line| !line.starts_with('\t'));
        let lines = lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        let mut lines = Vec::from_iter(lines.filter(|line| !line.is_empty()));
        lines.sort();
        let text = lines.join("\n").replace(port, "PORT");
        ensure!(text.contains(fragment), "{}: {line}\n{text}", target.side);
        printed.push((call.to_owned(), text));
    }
    Ok(printed)
}
