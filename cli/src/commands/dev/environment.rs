//! The `KAFKA_*` variables, which configure a broker but may be meant for the application under
//! test.

use ottla_config::load::{LoadError, Loaded, Sources, is_configuration};
use ottla_config::{Notice, Origin};

use crate::output::notice;

/// Names the variables that configure the broker.
pub(super) fn report_applied(loaded: &Loaded) {
    let is_ignored = |key: &str| {
        loaded.notices.iter().any(|notice| {
            matches!(
                notice,
                Notice::UnknownKey { .. } | Notice::RemovedKey { .. }
            ) && notice.key() == key
        })
    };
    for (key, value) in loaded.config.static_values.iter() {
        if let Origin::Environment { variable } = &value.origin
            && !is_ignored(key)
        {
            notice!("note: the variable {variable} sets the broker's {key}");
        }
    }
}

/// Names the variables that configure supervised brokers. If `may_skip` is set, returns those that
/// would keep one of the brokers from starting.
pub(super) fn review(mut brokers: Vec<Sources>, may_skip: bool) -> Vec<String> {
    let find = |sources: &Sources| culprit(sources, &sources.clone().load().err()?);
    let mut skipped = Vec::new();
    while let Some((variable, why)) = brokers.iter().filter(|_| may_skip).find_map(find) {
        notice!("note: the broker ignores the variable {variable}: {why}");
        for sources in &mut brokers {
            sources.environment.retain(|(name, _)| *name != variable);
        }
        skipped.push(variable);
    }
    // The brokers report an error that remains.
    if let Some(Ok(loaded)) = brokers.pop().map(Sources::load) {
        report_applied(&loaded);
    }
    skipped
}

/// Returns a variable that causes the error, with the problem.
fn culprit(sources: &Sources, error: &LoadError) -> Option<(String, String)> {
    let LoadError::Values(errors) = error else {
        return None;
    };
    for error in &errors.0 {
        if let Origin::Environment { variable } = &error.origin {
            return Some((
                variable.clone(),
                format!("{}: {}", error.key, error.problem),
            ));
        }
    }
    // The error names another key, with which some variables conflict. The first variable that the
    // configuration cannot take is one of them.
    let mut fewer = sources.clone();
    fewer
        .environment
        .retain(|(name, _)| !is_configuration(name));
    fewer.clone().load().ok()?;
    let mut variables = sources
        .environment
        .iter()
        .filter(|(name, _)| is_configuration(name));
    variables.find_map(|variable| {
        fewer.environment.push(variable.clone());
        let error = fewer.clone().load().err()?;
        Some((variable.0.clone(), error.to_string()))
    })
}
