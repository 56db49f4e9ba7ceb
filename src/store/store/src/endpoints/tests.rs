//! Which endpoints a set has. Nothing can listen on their port 0.

use koios_model::ManualClock;

use super::addresses::LOOKUP_INTERVAL_MS;
use super::*;

fn set_of(yaml: &str) -> EndpointSet {
    let specs = spec::read_yaml(yaml, "".as_ref()).unwrap();
    EndpointSet::new(Arc::new(String::new), specs, Vec::new(), ManualClock::at(0))
}

/// The errors that results report.
fn reported(set: &EndpointSet) -> Vec<String> {
    set.view().values().filter(|e| e.must_report_missing()).filter_map(|e| e.error.clone()).collect()
}

#[tokio::test]
async fn an_endpoint_is_missing_until_its_first_check() {
    let set = set_of("endpoints: [{address: '127.0.0.1:0'}]");
    set.resolve_names().await;
    assert_eq!(reported(&set), ["it has not been checked yet"]);
    set.refresh().await;
    assert!(reported(&set).is_empty(), "it is not strict and has never answered");
}

#[tokio::test]
async fn a_strict_endpoint_is_reported_whatever_it_lacks() {
    for (entries, why) in [
        ("{address: '127.0.0.1:0', strict: true, group: true}", "unavailable"),
        ("{address: '127.0.0.1:0', strict: true}, {address: 'dns+127.0.0.1:0'}", "unavailable"),
        ("{address: 'no..name:0', strict: true, group: true}", "no address is known"),
        (
            "{address: '127.0.0.1:0', strict: true, client_config: {tls_config: {ca_file: absent.pem}}}",
            "absent.pem",
        ),
    ] {
        let set = set_of(&format!("endpoints: [{entries}]"));
        set.refresh().await;
        let errors = reported(&set);
        assert!(matches!(&errors[..], [error] if error.contains(why)), "{entries}: {errors:?}");
    }
}

#[tokio::test]
async fn files_are_read_again_and_keep_their_entries_while_they_are_invalid() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(0));
    let set =
        EndpointSet::new(Arc::new(String::new), Vec::new(), vec![dir.path().join("*.json")], clock.clone())
            .with_config_file(Some(dir.path().join("config.yml")));
    let after = async |file: &str, text: &str| {
        std::fs::write(dir.path().join(file), text).unwrap();
        clock.advance_ms(LOOKUP_INTERVAL_MS as _);
        set.refresh().await;
        (String::from_iter(set.view().keys().map(|address| &address[8..9])), set.lookup_problems().len())
    };
    assert_eq!(after("config.yml", "endpoints: [{address: '127.0.0.1:0'}]").await, ("1".into(), 0));
    assert_eq!(after("a.json", r#"[{"targets": ["127.0.0.2:0"]}]"#).await, ("12".into(), 0));
    assert_eq!(after("config.yml", "endpoints: [").await, ("12".into(), 1));
    assert_eq!(after("config.yml", "").await, ("12".into(), 1));
    std::fs::remove_file(dir.path().join("a.json")).unwrap();
    assert_eq!(after("config.yml", "endpoints: [{address: '127.0.0.3:0'}]").await, ("3".into(), 0));
}
