//! `koios config plan`: what a configuration file would change in a running cluster.
//!
//! The file is read here, by the code of a reload, and compared with what the cluster reports. So no secret is sent, and
//! the right to read is enough.

mod rules;
mod target_names;
mod targets;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use koios_bucket_compaction::retention_list::rules_text;
use koios_config::Config;
use koios_config::cluster_settings::{CLUSTER_SETTINGS, RETENTION, RETENTION_BY_RESOLUTION};
use koios_model::duration::parse_duration;
use serde_json::Value;

use super::{fetch, print, printable_lines, retention_preview};
use crate::ToolResult;
use crate::check_config::{named_files, refused_by_reload};
use crate::client::ClientArgs;

/// Most lines of a section, unless all are asked for.
const LINES_MAX: usize = 20;
const LOSS_STATUS: u8 = 3;

#[derive(Args, Debug)]
pub struct PlanArgs {
    /// The configuration file. Its rule files and target files are read too.
    file: PathBuf,
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// List everything, and not only the first 20 lines of each kind.
    #[arg(long)]
    all: bool,
}

/// The changes of one kind.
struct Section {
    title: &'static str,
    is_loss: bool,
    lines: Vec<String>,
}

impl Section {
    fn change(title: &'static str, lines: impl IntoIterator<Item = String>) -> Self {
        Self { title, is_loss: false, lines: lines.into_iter().collect() }
    }

    fn loss(title: &'static str, lines: impl IntoIterator<Item = String>) -> Self {
        Self { is_loss: true, ..Self::change(title, lines) }
    }
}

/// Both configurations, and the way to the cluster.
struct Plan<'a> {
    planned: Config,
    /// That of the asked node, without secrets and included files.
    running: Config,
    client: &'a ClientArgs,
    url: &'a str,
}

impl Plan<'_> {
    async fn fetch(&self, path: &str, params: &[(&str, String)]) -> ToolResult<Value> {
        fetch(self.client, self.url, path, params).await
    }

    async fn removed_history(&self) -> ToolResult<Section> {
        // Flags and peers may have set the retention in force.
        let info = self.fetch("/api/v1/status/runtimeinfo", &[]).await?;
        let mut running = self.running.clone();
        if self.planned.own_settings.contains(RETENTION) {
            let time = info["storageRetention"]
                .as_str()
                .and_then(|text| parse_duration(text.split(' ').next()?).ok());
            running.storage.tsdb.retention_time_ms = Some(time.unwrap_or(0));
        }
        let mut lines = Vec::new();
        for setting in
            CLUSTER_SETTINGS.iter().filter(|s| [RETENTION, RETENTION_BY_RESOLUTION].contains(&s.name))
        {
            let mut kept = (setting.keeps)(&self.planned).into_iter().zip((setting.keeps)(&running));
            if kept.any(|(planned, running)| planned < running) {
                let [before, after] = [&running, &self.planned].map(setting.value);
                lines.push(format!("the {} keeps less: {before} becomes {after}", setting.name));
            }
        }
        let [before, after] =
            [&running, &self.planned].map(|config| rules_text(&config.koios.compact.retention_by_series));
        if before != after || !lines.is_empty() {
            let preview = self
                .fetch("/api/v1/cluster/retention-preview", &retention_preview::params(&self.planned))
                .await?;
            let what = if before == after { "the new retention" } else { "the retention by series changes" };
            lines.push(format!("{what}. {}", retention_preview::text(&preview)));
        }
        Ok(Section::loss("History that would be removed", lines))
    }
}

impl PlanArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult<ExitCode> {
        let planned = koios_config::load(&self.file).map_err(|errors| format!("{errors:#}"))?;
        let faults = [refused_by_reload(&planned), named_files(&planned).1].concat();
        if !faults.is_empty() {
            return Err(faults.join("\n").into());
        }
        let shown = fetch(client, &self.url, "/api/v1/status/config", &[]).await?;
        let running = koios_config::parse(shown["yaml"].as_str().unwrap_or_default(), "").map_err(|why| {
            format!("cannot read the configuration of the node; use its version of koios: {why}")
        })?;
        let plan = Plan { planned, running, client, url: &self.url };
        let mut sections = plan.targets().await?;
        sections.extend(plan.rules().await?);
        sections.push(Section::change(
            "Keys that need a restart",
            plan.planned.keys_needing_restart(&plan.running),
        ));
        sections.push(plan.removed_history().await?);
        sections.retain(|section| !section.lines.is_empty());

        let shown_max = if self.all { usize::MAX } else { LINES_MAX };
        let mut text = String::new();
        for Section { title, lines, .. } in &sections {
            text += &format!("{title}: {}\n", lines.len());
            text.extend(lines.iter().take(shown_max).map(|line| format!("  {line}\n")));
            if lines.len() > shown_max {
                text += "  ... --all lists the others\n";
            }
        }
        print(&if text.is_empty() {
            "No target, rule or retention would change".to_owned()
        } else {
            printable_lines(&text)
        })?;
        Ok(ExitCode::from(if sections.iter().any(|section| section.is_loss) { LOSS_STATUS } else { 0 }))
    }
}
