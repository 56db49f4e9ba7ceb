//! The series of the whole cluster as they are stored, for those who speak to other systems.

use crate::nodes;

use koios_chunk::SeriesChunks;
use koios_model::Matcher;
use koios_query::request::fragment::SeriesForm;
use koios_query::{FragmentLimits, SampleReader, SelectParams};
use koios_store::ExternalLabelMode;
use nodes::{Cluster, Head, OWN_LABEL, made, want};

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slots_stay_apart_and_copies_are_left_out() {
    // Heads of two nodes still have what is in the blocks of the first hour, and one has the third hour.
    let head = |hours: &[i64]| Head {
        series: hours.iter().flat_map(|h| (0..5).map(|n| made(n, *h))).collect(),
        ..Head::default()
    };
    let heads = vec![head(&[0]), head(&[0, 2])];
    let c = Cluster::start(2, 5, FragmentLimits::default(), heads).await;
    let mut answers: Vec<Vec<SeriesChunks>> = Vec::new();
    for i in 0..3 {
        let (a, view) = (c.coordinator(i), c.view(c.nodes[i].name));
        let (series, gaps) = a.select_unmerged(&view, &want(3), SeriesForm::Chunks).await.unwrap();
        assert_eq!(gaps, []);
        answers.push(series);
    }
    let [one, two, three] = &answers[..] else { unreachable!("three nodes") };
    assert!(one == two && two == three, "the same on every node");
    let keys: Vec<_> = one.iter().map(|s| (s.labels.clone(), s.slot)).collect();
    assert!(keys.len() == 10 && keys.is_sorted_by(|a, b| a < b), "{keys:?}");
    for s in one {
        let hours = if s.slot.0 == 0 { 3 } else { 2 };
        let samples: usize = s.chunks.iter().filter_map(|c| c.sample_count()).sum();
        assert_eq!(samples, hours * 60, "{} {}", s.labels, s.slot);
    }

    // Series of the heads get the external labels, and can be selected by them.
    let (a, view) = (c.coordinator(0), c.view("a"));
    let by_label = |label_mode| {
        let matchers = [want(3).matchers, vec![Matcher::equal(OWN_LABEL.0, OWN_LABEL.1)]].concat();
        SelectParams { matchers, label_mode, ..want(3) }
    };
    let (full, _) =
        a.select_unmerged(&view, &by_label(ExternalLabelMode::All), SeriesForm::Chunks).await.unwrap();
    assert!(
        full.len() == 5 && full.iter().all(|s| s.labels.get(OWN_LABEL.0) == Some(OWN_LABEL.1)),
        "{full:?}"
    );
    assert!(
        a.select_unmerged(&view, &by_label(ExternalLabelMode::WithoutClusterLabels), SeriesForm::Chunks)
            .await
            .unwrap()
            .0
            .is_empty()
    );
    let values = a.label_values(&view, &by_label(ExternalLabelMode::All), OWN_LABEL.0).await.unwrap().0;
    assert_eq!(values.to_vec(), [OWN_LABEL.1]);
    assert!(
        a.label_values(&view, &by_label(ExternalLabelMode::All), "")
            .await
            .unwrap()
            .0
            .iter()
            .any(|name| name == OWN_LABEL.0)
    );
    let (labels, _) = a.select_unmerged(&view, &want(3), SeriesForm::Labels).await.unwrap();
    assert!(labels.len() == 10 && labels.iter().all(|s| s.chunks.is_empty()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn our_own_slots_can_be_shown_apart() {
    let c = Cluster::start(2, 5, FragmentLimits::default(), Vec::new()).await;
    let a = c.coordinator(0);
    let (together, _) = c.all(&a, 0, &want(2)).await;
    let reader = SampleReader { keep_replicas: true, ..SampleReader::default() };
    let (apart, _) = c.all(&a, 0, &SelectParams { reader, ..want(2) }).await;
    assert_eq!((together.len(), apart.len()), (5, 10));
    for (labels, samples) in together {
        let of = |slot: u8| labels.replace('}', &format!(", replica=\"{slot}\"}}"));
        for slot in [0, 1] {
            assert!(apart.contains(&(of(slot), samples.clone())), "{} of {apart:?}", of(slot));
        }
    }
}
