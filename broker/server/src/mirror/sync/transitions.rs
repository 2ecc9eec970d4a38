//! The loop that needs only this cluster: it ends promotions at their timeout, stores divergences, and promotes stopped topics.

use std::time::Duration;

use milena_core::mirror::TopicState;
use milena_core::mirror::promotion::new_failures;
use milena_core::mirror::sync::{Copies, Findings, has_ended};

use super::changes::store_states;
use super::commits::Committer;
use super::{Mirror, reports};
use crate::mirror::MirrorError;
use crate::rpc::controller_channel::ControllerChannel;

/// The pause while a topic is promoting or stopped.
const SHORT_PAUSE: Duration = Duration::from_millis(200);
/// The pause at other times, and after an error.
const LONG_PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn run(mirror: &Mirror) {
    let controller = mirror.context.controller.with_separate_connection();
    let committer = Committer::new(&mirror.context);
    loop {
        let copies = mirror.copies();
        if has_ended(&copies) {
            // The source is no longer needed, and the round that would clear its error may still wait for it.
            mirror.state.lock().findings.error = None;
        }
        let expired = expire(mirror, &controller, &copies).await;
        let error = advance(mirror, &controller, &committer, &copies).await.and(expired).err();
        let is_changing =
            copies.values().any(|it| it.is(TopicState::Promoting) || it.is(TopicState::Stopped));
        let pause = if is_changing && error.is_none() { SHORT_PAUSE } else { LONG_PAUSE };
        mirror.state.lock().transition_error = error.map(|it| it.to_string());
        mirror.pause(pause, &copies).await;
    }
}

async fn expire(mirror: &Mirror, controller: &ControllerChannel, copies: &Copies) -> Result<(), MirrorError> {
    let changes = mirror.state.lock().promotion.expire(mirror.now(), copies);
    if !changes.is_empty() {
        store_states(controller, changes).await?;
        mirror.state.lock().promotion.expired(mirror.now());
        tracing::warn!(mirror = %mirror.name, "promotion timed out; the topics follow the source again");
    }
    Ok(())
}

/// Acts on the reports of the leaders.
async fn advance(
    mirror: &Mirror,
    controller: &ControllerChannel,
    committer: &Committer,
    copies: &Copies,
) -> Result<(), MirrorError> {
    if copies.values().all(|copy| copy.is(TopicState::Promoted)) {
        return Ok(());
    }
    let progress = reports::progress(&mirror.context, &mirror.name).await;
    let stored = store_states(controller, new_failures(copies, &progress)).await;
    let read_at = mirror.state.lock().offsets.read_at;
    let finished = mirror.state.lock().promotion.finished(mirror.now(), copies, &progress, read_at);
    if finished.is_empty() {
        return stored;
    }
    let commits = mirror.state.lock().commits(&finished, &progress);
    let mut findings = Findings::default();
    committer.commit(commits, &mut findings).await;
    let changes = mirror.state.lock().promotion.promote(mirror.now(), &finished, &progress, &findings);
    let topics = changes.len();
    store_states(controller, changes).await?;
    if topics > 0 {
        tracing::info!(mirror = %mirror.name, topics, "promoted mirrored topics");
    }
    stored
}
