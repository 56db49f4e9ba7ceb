//! Makes the supervised loops and actors of a node panic. Only debug builds of the node follow the requests.

use std::collections::BTreeMap;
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

    /// Makes each running loop and actor panic once, and waits until it runs again. Returns their names.
    pub async fn panic_each_task(&self) -> Vec<String> {
        let mut running = self.by_task("koios_actors_running").await.expect("metrics");
        running.retain(|_, count| *count > 0.0);
        for name in running.keys() {
            let before = self.by_task("koios_actor_restarts_total").await.expect("metrics")[name];
            std::fs::write(self.spec.dir.with_extension("panics").join(name), "").expect("a request");
            until(&format!("{name} runs again"), RESTART_TIMEOUT, || async {
                let restarts = self.by_task("koios_actor_restarts_total").await?[name] - before;
                let count = self.by_task("koios_actors_running").await?[name];
                let is_back = restarts == 1.0 && count > 0.0;
                if is_back { Ok(()) } else { Err(format!("{restarts} restarts, {count} running")) }
            })
            .await;
        }
        running.into_keys().collect()
    }
}
