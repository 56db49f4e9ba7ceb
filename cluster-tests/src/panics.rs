//! Makes the supervised loops and actors of a node panic. Only debug builds of the node follow the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Node, NodeSpec, until};

/// Environment variable with a directory. A file in it makes the task with the file's name panic once.
pub(crate) const DIRECTORY_VARIABLE: &str = "KOIOS_PANIC_DIRECTORY";
/// Time in which a task is back, also on a loaded machine.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

impl NodeSpec {
    /// Starts a node for `Node::panic_each_task`.
    pub fn start_for_panics(&self) -> Node {
        let directory = self.dir.with_extension("panics");
        std::fs::create_dir_all(&directory).expect("a directory");
        self.start_with(&[(DIRECTORY_VARIABLE, directory.display().to_string())])
    }
}

impl Node {
    /// The values of a metric by its label `actor`.
    async fn by_task(&self, metric: &str) -> Result<BTreeMap<String, f64>, String> {
        let prefix = format!("{metric}{{actor=\"");
        let of_task = |(series, value): (String, f64)| {
            Some((series.strip_prefix(&prefix)?.strip_suffix("\"}")?.to_owned(), value))
        };
        Ok(self.api().metrics().await?.into_iter().filter_map(of_task).collect())
    }

    /// Makes each running loop and actor panic once, and waits until it runs again. Returns their names, except of those
    /// that have ended before, such as a scraper whose target has moved.
    pub async fn panic_each_task(&self) -> BTreeSet<String> {
        let running = self.by_task("koios_actors_running").await.expect("metrics");
        let mut restarted = BTreeSet::new();
        for (name, _) in running.iter().filter(|(_, count)| **count > 0.0) {
            let before = self.by_task("koios_actor_restarts_total").await.expect("metrics")[name];
            std::fs::write(self.spec.dir.with_extension("panics").join(name), "").expect("a request");
            let what = format!("{name} runs again");
            let is_back = until(&what, RESTART_TIMEOUT, || async {
                let is_running = self.by_task("koios_actors_running").await?[name] > 0.0;
                let has_restarted = self.by_task("koios_actor_restarts_total").await?[name] > before;
                if is_running == has_restarted {
                    Ok(is_running)
                } else {
                    Err(format!("running: {is_running}"))
                }
            });
            restarted.extend(is_back.await.then(|| name.clone()));
        }
        restarted
    }

    /// Waits until these loops and actors run.
    pub async fn runs_tasks(&self, names: &[&str]) {
        until("the tasks run", RESTART_TIMEOUT, || async {
            let running = self.by_task("koios_actors_running").await?;
            let runs = |name: &&str| running.get(*name).is_some_and(|count| *count > 0.0);
            if names.iter().all(runs) { Ok(()) } else { Err(format!("{running:?}")) }
        })
        .await;
    }
}
