//! `koios config plan`: what a configuration file would change in a running cluster.
//!
//! The file is read here, by the code of a reload, and compared with what the cluster reports. So no secret is sent, and
//! the right to read is enough. `targets` finds the successor of each target, and `series` that of each present series. `rules`
//! and `outputs` follow from these. `keys` names every other difference as not checked.

mod keys;
mod outputs;
mod retention;
mod rules;
mod series;
mod target_names;
mod targets;

use std::cell::RefCell;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use koios_config::Config;
use koios_model::{Labels, Matcher};
use serde_json::Value;

use super::{fetch, print, printable_lines};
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
    /// That of the asked node, without secrets.
    running: Config,
    /// The planned one in the same form.
    masked: Config,
    client: &'a ClientArgs,
    url: &'a str,
    /// The effects that are not known.
    unchecked: RefCell<Vec<String>>,
}

impl Plan<'_> {
    async fn fetch(&self, path: &str, params: &[(&str, String)]) -> ToolResult<Value> {
        fetch(self.client, self.url, path, params).await
    }

    fn leave_unchecked(&self, what: String) {
        let mut all = self.unchecked.borrow_mut();
        if !all.contains(&what) {
            all.push(what);
        }
    }

    async fn sections(&self) -> ToolResult<Vec<Section>> {
        let (mut sections, targets) = self.targets().await?;
        let loaded = self.fetch("/api/v1/rules", &[]).await?;
        let (of_series, series) = self.series(&targets, &loaded).await;
        sections.extend(of_series);
        sections.extend(self.rules(&loaded, &series).await?);
        sections.extend(self.notifications(&loaded).await?);
        sections.extend(self.sending(&series).await);
        sections.push(Section::change(
            "Keys that need a restart",
            self.planned.keys_needing_restart(&self.running),
        ));
        sections.push(self.retention().await?);
        sections.push(Section::change("Changed, but not checked", self.unchecked.take()));
        sections.retain(|section| !section.lines.is_empty());
        Ok(sections)
    }
}

fn labels_of(object: &Value) -> Labels {
    let pairs = object.as_object().into_iter().flatten();
    Labels::from_pairs(pairs.map(|(name, value)| (name.as_str(), value.as_str().unwrap_or_default())))
}

fn selector_text(matchers: &[Matcher]) -> String {
    format!("{{{}}}", Vec::from_iter(matchers.iter().map(Matcher::to_string)).join(","))
}

impl PlanArgs {
    pub(crate) async fn run(self, client: &ClientArgs) -> ToolResult<ExitCode> {
        let planned = koios_config::load(&self.file).map_err(|errors| format!("{errors:#}"))?;
        let faults = [refused_by_reload(&planned), named_files(&planned).1].concat();
        if !faults.is_empty() {
            return Err(faults.join("\n").into());
        }
        let shown =
            fetch(client, &self.url, "/api/v1/status/config", &[("includes", "true".to_owned())]).await?;
        let texts = [shown["yaml"].as_str().unwrap_or_default(), &planned.redacted_yaml_with_includes()];
        let unreadable = |why: &dyn std::fmt::Display| {
            format!("cannot read the configuration of the node; use its version of koios: {why}")
        };
        let [running, masked] =
            texts.map(|text| koios_config::parse(text, "").map_err(|why| unreadable(&why)));
        let [before, after] =
            texts.map(|text| koios_config::yaml::read(text).map_err(|why| unreadable(&why)));
        let (running, masked, unchecked) = (running?, masked?, keys::unchecked(&before?, &after?).into());
        let has_secrets = texts[0].contains(koios_config::Secret::MASK);
        let sections =
            Plan { planned, running, masked, client, url: &self.url, unchecked }.sections().await?;

        let shown_max = if self.all { usize::MAX } else { LINES_MAX };
        let mut text = String::new();
        for Section { title, lines, .. } in &sections {
            text += &format!("{title}: {}\n", lines.len());
            text.extend(lines.iter().take(shown_max).map(|line| format!("  {line}\n")));
            if lines.len() > shown_max {
                text += "  ... --all lists the others\n";
            }
        }
        if text.is_empty() {
            text += "Nothing would change\n";
        }
        if has_secrets {
            text += "Secrets are not checked";
        }
        print(&printable_lines(&text))?;
        Ok(ExitCode::from(if sections.iter().any(|section| section.is_loss) { LOSS_STATUS } else { 0 }))
    }
}
