//! The stored samples that a planned retention ends.

use koios_bucket_compaction::retention_list::rules_text;
use koios_config::cluster_settings::{CLUSTER_SETTINGS, ClusterSetting, RETENTION, RETENTION_BY_RESOLUTION};
use koios_model::duration::parse_duration;

use super::{Plan, Section};
use crate::ToolResult;
use crate::reports::retention_preview;

impl Plan<'_> {
    pub(super) async fn retention(&self) -> ToolResult<Section> {
        // Flags and peers may have set the retention in force.
        let info = self.fetch("/api/v1/status/runtimeinfo", &[]).await?;
        let mut running = self.running.clone();
        if self.planned.own_settings.contains(RETENTION) {
            let time = info["storageRetention"]
                .as_str()
                .and_then(|text| parse_duration(text.split(' ').next()?).ok());
            running.storage.tsdb.retention_time_ms = Some(time.unwrap_or(0));
        }
        let (mut lines, mut has_less_room) = (Vec::new(), false);
        for setting in
            CLUSTER_SETTINGS.iter().filter(|s| [RETENTION, RETENTION_BY_RESOLUTION].contains(&s.name))
        {
            let [before, after] = [&running, &self.planned].map(setting.value);
            if before != after {
                lines.push(format!("the {}: {before} becomes {after}", setting.name));
            }
            // After the time come the limits of size.
            let mut sizes = (setting.keeps)(&self.planned).into_iter().zip((setting.keeps)(&running)).skip(1);
            has_less_room |= setting.name == RETENTION && sizes.any(|(planned, running)| planned < running);
        }
        let [before, after] =
            [&running, &self.planned].map(|config| rules_text(&config.koios.compact.retention_by_series));
        lines.extend((before != after).then(|| "the retention by series changes".to_owned()));
        let harmless = |lines| Section::change("Changes of the retention that remove nothing now", lines);
        if lines.is_empty() {
            return Ok(harmless(lines));
        }
        // A setting that only the running file has may fall back to its default.
        let mut planned = self.planned.clone();
        let differs = |s: &&ClusterSetting| (s.value)(&running) != (s.value)(&self.planned);
        planned.own_settings.extend(CLUSTER_SETTINGS.iter().filter(differs).map(|s| s.name));
        let preview =
            self.fetch("/api/v1/cluster/retention-preview", &retention_preview::params(&planned)).await?;
        let is_limited_by_size =
            has_less_room && preview["hasOwnBucket"] != false && preview["storedBytes"] != 0;
        if preview["keepsLess"] == false && !is_limited_by_size {
            return Ok(harmless(lines));
        }
        lines.push(retention_preview::text(&preview));
        Ok(Section::loss("History that would be removed", [lines.join("\n  ")]))
    }
}
