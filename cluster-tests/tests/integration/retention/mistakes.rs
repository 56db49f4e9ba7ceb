//! The model of `model` under mistakes, in a seeded order: wrong clocks, old files, nodes that start alone, limits of size,
//! and deletions and rewrites that are taken back. The blocks must keep exactly what the agreed retention keeps.

use koios_cluster_tests::{all_cases, scratch, until};
use serde_json::Value;

use super::model::{HOURS, RELABELS, RESOLUTIONS, Run, SELECTORS, config, slowly};
use super::*;

/// Keeps none of the samples.
const OLD_RETENTION: &str =
    "retention_grace_period: 0s, retention_by_series: [{selector: '{}', retention: 1h}]";
const PAUSED: &str = "nothing is deleted by age";

impl Run {
    /// Only the first node has the agreed retention in its file.
    fn follower(&mut self) -> usize {
        1 + self.random.below(2)
    }

    fn write_file(&self, at: usize, compact: &str) {
        std::fs::write(self.nodes[at].spec.dir.with_extension("yml"), config(self.is_shared, compact, ""))
            .unwrap();
    }

    /// Waits until a node says this on `/cluster`, and for two rounds of compaction after that.
    async fn works_while(&self, at: usize, words: &str) {
        let api = self.nodes[at].api();
        until(words, TIMEOUT, || async {
            let text = api.get("/cluster", &[]).await?.1;
            if text.contains(words) { Ok(()) } else { Err(text) }
        })
        .await;
        // Nothing shows that a removal has not happened.
        tokio::time::sleep(Duration::from_secs(7)).await;
    }

    fn start_with_fast_clock(&mut self, at: usize) {
        self.nodes[at] = self.nodes[at].spec.start_with(&[
            ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1".to_owned()),
            ("FAKETIME", format!("+{}d", 15 + self.random.below(400))),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]);
    }

    async fn fast_clock(&mut self) {
        let at = self.random.below(3);
        self.kill_with_copies(at).await;
        self.start_with_fast_clock(at);
        self.works_while(at, "ahead of those of its peers, so it waits").await;
        assert!(self.nodes[at].api().ready().await.is_err());
        self.restart(at).await;
    }

    async fn old_file(&mut self) {
        let at = self.follower();
        self.write_file(at, OLD_RETENTION);
        self.restart(at).await;
        self.works_while(at, "retention by series").await;
        self.write_file(at, "");
        self.restart(at).await;
    }

    /// With an old file and a fast clock.
    async fn start_alone(&mut self) {
        let at = self.follower();
        self.nodes.iter_mut().for_each(Node::kill);
        self.write_file(at, OLD_RETENTION);
        self.start_with_fast_clock(at);
        self.works_while(at, PAUSED).await;
        assert_eq!(self.nodes[at].api().nodes().await.unwrap().len(), 3, "it has not forgotten the others");
        self.nodes[at].kill();
        self.write_file(at, "");
        self.nodes.iter_mut().for_each(|node| *node = node.spec.start());
        self.all_ready().await;
    }

    async fn size_limit(&mut self) {
        let at = self.follower();
        self.kill_with_copies(at).await;
        let spec = self.nodes[at].spec.clone();
        self.nodes[at] = spec.clone().arg("--storage.tsdb.retention.size=1KB").start();
        self.all_ready().await;
        if !self.is_shared {
            slowly(async || same("the small disk", &stored(&[spec.dir.join("bucket")], 0)?, &Samples::new()))
                .await;
        }
        self.check_blocks().await;
        self.nodes[at].spec = spec;
        self.restart(at).await;
    }

    /// Takes back the one change that the cluster lists.
    async fn undo(&mut self) {
        let node = &self.nodes[self.random.below(3)];
        let changes = node.api().data("/api/v1/admin/tsdb/undo", &[]).await.unwrap()["changes"].take();
        let [id] = Vec::from_iter(changes.as_object().unwrap().keys())[..] else { panic!("{changes}") };
        slowly(async || {
            let page = node.api().get("/cluster", &[]).await?.1;
            if page.contains("koios cluster undo") { Ok(()) } else { Err(page) }
        })
        .await;
        let text = run(&self.root, &["cluster", "undo", id, &format!("--url={}", node.spec.http())]).unwrap();
        assert!(text.contains("The samples are back"), "{text}");
    }

    async fn mistaken_deletion(&mut self) {
        let before = self.model.clone();
        let (selector, matches) = SELECTORS[self.random.below(SELECTORS.len())];
        let api = self.nodes[self.random.below(3)].api();
        let reply =
            api.request("POST", "/api/v1/admin/tsdb/delete_series", &[("match[]", selector)], &[]).await;
        assert_eq!(reply.unwrap().0, 204);
        self.model.iter_mut().for_each(|all| all.retain(|labels, _| !matches(labels)));
        assert_ne!(self.model[2], before[2], "the seed tests too little");
        self.check_answers().await;
        self.undo().await;
        self.model = before;
    }

    /// The series that the rewrite has made stay.
    async fn mistaken_rewrite(&mut self) {
        let before = self.model.clone();
        self.rewrite(RELABELS[0]).await;
        self.check_blocks().await;
        self.undo().await;
        for (all, before) in self.model.iter_mut().zip(before) {
            before.into_iter().for_each(|(labels, values)| add(all, labels, values));
        }
    }

    /// Compares the preview of a file with the rules of the model, which `check_blocks` then compares with the blocks.
    async fn check_preview(&self, text: &str) {
        std::fs::write(self.root.join("planned.yml"), text).unwrap();
        let url = format!("--url={}", self.nodes[2].spec.http());
        let rule_of =
            |labels: &Labels| self.rules.iter().position(|((_, matches), _)| matches(labels)).unwrap();
        slowly(async || {
            let text = run(&self.root, &["cluster", "retention-preview", "planned.yml", "--json", &url])?;
            let preview: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
            let mut bytes = 0.0;
            let mut saved = 0.0;
            for (level, resolution) in RESOLUTIONS.into_iter().enumerate() {
                for dir in self.buckets().iter().flat_map(|bucket| blocks(bucket, resolution)) {
                    let block = Block::open(&dir).map_err(|e| e.to_string())?;
                    // By samples and not by the time of the block, which a series of a rewrite does not fill.
                    let mut samples = 0;
                    let mut expired = 0;
                    for (labels, values) in stored_in(&block)? {
                        samples += values.len();
                        expired += values.range(..self.rules[rule_of(&labels)].1[level]).count();
                    }
                    bytes += block.bytes() as f64;
                    saved += block.bytes() as f64 * expired as f64 / samples as f64;
                }
            }
            let share = preview["savedBytes"].as_f64().unwrap() / preview["storedBytes"].as_f64().unwrap();
            let counted = Vec::from_iter(
                preview["entries"].as_array().unwrap().iter().map(|entry| entry["series"].clone()),
            );
            let count =
                |at: usize| Value::from(self.model[0].keys().filter(|labels| rule_of(labels) == at).count());
            let is_same = counted.len() >= 3 && counted == Vec::from_iter((0..counted.len()).map(count));
            if is_same && (share - saved / bytes).abs() < 0.05 {
                Ok(())
            } else {
                Err(format!("{preview}: {saved} of {bytes}"))
            }
        })
        .await;
    }
}

async fn survive_mistakes(is_shared: bool) {
    koios_testing::require(&["faketime"]);
    for seed in (0..if all_cases() { 4 } else { 1 }).map(|n| 2 * n + 11 + u64::from(is_shared)) {
        let root = scratch();
        let mut run = Run::new(root.path(), is_shared, seed);
        run.grow_to(3).await;
        run.write(&["1", "2"], 0..HOURS);
        run.check_answers().await;
        // The grace period is also the time for which a deletion is kept.
        run.mistaken_deletion().await;
        run.check_blocks().await;
        run.mistaken_rewrite().await;
        run.check_blocks().await;

        let (compact, storage) = run.choose_retention("0s");
        run.check_preview(&config(is_shared, &compact, &storage)).await;
        run.configure(&compact, &storage).await;
        run.check_blocks().await;
        assert!(!run.model[0].is_empty() && run.model[0] != run.model[2], "the seed tests too little");
        let mut mistakes = Vec::from_iter(0..4);
        while !mistakes.is_empty() {
            let mistake = mistakes.remove(run.random.below(mistakes.len()));
            println!("mistake {mistake}");
            match mistake {
                0 => run.fast_clock().await,
                1 => run.old_file().await,
                2 => run.start_alone().await,
                _ => run.size_limit().await,
            }
            run.check_blocks().await;
        }
    }
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn no_mistake_costs_samples_of_own_buckets() {
    survive_mistakes(false).await;
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn no_mistake_costs_samples_of_a_shared_bucket() {
    survive_mistakes(true).await;
}
