//! UpdateFeatures: finalises feature levels. The updates of a request are applied atomically.

use ottla_controller::command::{FeatureUpdate, FeatureUpdateMode, UpdateFeaturesError};
use ottla_controller::{Command, CommandReply};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::update_features_request::FeatureUpdateKey;
use ottla_protocol::messages::update_features_response::UpdatableFeatureResult;
use ottla_protocol::messages::{StrBytes, UpdateFeaturesRequest, UpdateFeaturesResponse};

use crate::broker::Cluster;
use crate::errors::Failure;
use crate::handlers::wire::{failure_of, owned};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version that uses the numeric upgrade type instead of `allow_downgrade`.
const UPGRADE_TYPE_FROM: i16 = 1;
/// The first version with a single result for all updates.
const ONE_RESULT_FROM: i16 = 2;

pub fn handle(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: UpdateFeaturesRequest,
) -> Reply<UpdateFeaturesResponse> {
    let version = ctx.version;
    let updates: Result<Vec<_>, Failure> = request
        .feature_updates
        .iter()
        .map(|update| feature_update(update, version))
        .collect();
    let updates = match updates {
        Ok(updates) => updates,
        Err(failure) => return Reply::Now(refused(failure)),
    };
    let command = Command::UpdateFeatures {
        updates: updates.clone(),
        validate_only: request.validate_only,
    };
    let features: Vec<StrBytes> = request
        .feature_updates
        .into_iter()
        .map(|update| update.feature)
        .collect();
    ctx.submit(command, request.timeout_ms, move |reply| match reply {
        Ok(CommandReply::FeaturesUpdated(Ok(()))) => done(version, features),
        Ok(CommandReply::FeaturesUpdated(Err(error))) => refused(in_kafkas_words(error, &updates)),
        other => refused(failure_of(other)),
    })
}

/// `kafka-features` prints these messages, and upgrade scripts match on them.
fn in_kafkas_words(error: UpdateFeaturesError, updates: &[FeatureUpdate]) -> Failure {
    let (name, why) = match &error {
        UpdateFeaturesError::UnknownFeature { name } => {
            (name, "The controller does not support this feature.")
        }
        UpdateFeaturesError::DowngradeNotAllowed { name, .. } => (
            name,
            "Can't downgrade the version of this feature without setting the upgrade type to \
             either safe or unsafe downgrade.",
        ),
        UpdateFeaturesError::NotADowngrade { name, .. } => {
            (name, "Can't downgrade to a newer version.")
        }
        _ => return error.into(),
    };
    let level = updates
        .iter()
        .find(|it| it.name == *name)
        .map_or(0, |it| it.level);
    let message = format!(
        "The update failed for all features since the following feature had an error: Invalid \
         update version {level} for feature {name}. {why}"
    );
    Failure::new(Failure::from(error).code, message)
}

fn feature_update(update: &FeatureUpdateKey, version: i16) -> Result<FeatureUpdate, Failure> {
    let mode = match update.upgrade_type {
        _ if version < UPGRADE_TYPE_FROM && update.allow_downgrade => {
            FeatureUpdateMode::SafeDowngrade
        }
        _ if version < UPGRADE_TYPE_FROM => FeatureUpdateMode::Upgrade,
        1 => FeatureUpdateMode::Upgrade,
        2 => FeatureUpdateMode::SafeDowngrade,
        3 => FeatureUpdateMode::UnsafeDowngrade,
        other => {
            let message = format!("unknown upgrade type {other}");
            return Err(Failure::new(ErrorCode::INVALID_UPDATE_VERSION, message));
        }
    };
    Ok(FeatureUpdate {
        name: owned(&update.feature),
        level: update.max_version_level,
        mode,
    })
}

fn done(version: i16, features: Vec<StrBytes>) -> UpdateFeaturesResponse {
    let response = UpdateFeaturesResponse::default().with_error_message(None);
    if version >= ONE_RESULT_FROM {
        return response;
    }
    let results = features.into_iter().map(|feature| {
        UpdatableFeatureResult::default()
            .with_feature(feature)
            .with_error_message(None)
    });
    response.with_results(results.collect())
}

fn refused(failure: Failure) -> UpdateFeaturesResponse {
    UpdateFeaturesResponse::default()
        .with_error_code(failure.code.0)
        .with_error_message(Some(failure.message))
}
