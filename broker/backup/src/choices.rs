//! Remembers which `restore.from`, `restore.timeline` and `restore.time` each restore has used.
//!
//! Such keys often stay in the configuration. At the next loss, they would silently discard all that the cluster has stored since.
//! The objects are outside the timelines, so that they outlast `milena backup delete`.

use milena_core::remote::Timeline;

use super::{Backup, BackupError, RestoreSettings};

const PREFIX: &str = "choices/";

impl Backup {
    /// Records that this new timeline begins with the backup that `settings` select.
    pub async fn store_choice(&self, settings: &RestoreSettings) -> Result<(), BackupError> {
        let Some(choice) = encode(settings) else { return Ok(()) };
        Ok(self.bucket.put(&format!("{PREFIX}{}", self.timeline), vec![choice.into()]).await?)
    }

    /// Returns true if `settings` select a backup, but this timeline did not begin with that choice.
    pub async fn ignores_choice(&self, settings: &RestoreSettings) -> Result<bool, BackupError> {
        let Some(choice) = encode(settings) else { return Ok(false) };
        let name = self.timeline.to_string();
        let is_stored = self.list(PREFIX).await?.iter().any(|object| object.name == name);
        Ok(!is_stored || self.required(&format!("{PREFIX}{name}")).await? != choice)
    }

    /// Fails if a cluster has run since a restore with the same choice, unless its newest timeline is `abandoned`.
    pub async fn check_choice(
        &self,
        settings: &RestoreSettings,
        abandoned: Option<&Timeline>,
    ) -> Result<(), BackupError> {
        let Some(choice) = encode(settings) else { return Ok(()) };
        let Some(newest) = self.newest_with_journals().await?.filter(|it| Some(&it.timeline) != abandoned)
        else {
            return Ok(());
        };
        for object in self.list(PREFIX).await? {
            let is_earlier = Timeline::parse(&object.name).is_some_and(|it| it <= newest.timeline);
            if is_earlier && self.required(&format!("{PREFIX}{}", object.name)).await? == choice {
                return Err(newest.rejected(format!(
                    "has data from after a restore with the same keys; to restore that data, remove restore.from, \
                     restore.timeline and restore.time; to repeat the earlier restore, set object.storage.abandon.timeline={}",
                    newest.timeline
                )));
            }
        }
        Ok(())
    }
}

fn encode(settings: &RestoreSettings) -> Option<String> {
    let RestoreSettings { from, timeline, time, .. } = settings;
    let lines = [from.clone(), timeline.as_ref().map(Timeline::to_string), time.map(|it| it.to_string())];
    (!settings.is_automatic()).then(|| lines.map(Option::unwrap_or_default).join("\n"))
}
