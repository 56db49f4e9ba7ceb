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
    set.view().values().filter_map(|e| e.error.clone()).collect()
}

#[tokio::test]
async fn an_endpoint_is_missing_until_it_answers() {
    let set = set_of("endpoints: [{address: '127.0.0.1:0'}]");
    set.resolve_names().await;
    assert_eq!(reported(&set), ["it has not been checked yet"]);
    set.refresh().await;
    assert!(matches!(&reported(&set)[..], [error] if error.contains("unavailable")));
}

#[tokio::test]
async fn an_entry_is_reported_whatever_it_lacks() {
    for (entries, why) in [
        ("{address: '127.0.0.1:0', group: true}", "unavailable"),
        ("{address: '127.0.0.1:0', strict: false}, {address: 'dns+127.0.0.1:0'}", "unavailable"),
        ("{address: 'no..name:0', group: true}", "no address is known"),
        ("{address: 'dns+no..name:0'}", "no address is known"),
        ("{address: 'a typo:0'}", "a typo"),
        ("{address: '127.0.0.1:0', client_config: {tls_config: {ca_file: absent.pem}}}", "absent.pem"),
    ] {
        let set = set_of(&format!("endpoints: [{entries}]"));
        set.refresh().await;
        let errors = reported(&set);
        assert!(matches!(&errors[..], [error] if error.contains(why)), "{entries}: {errors:?}");
    }
}

#[tokio::test]
async fn a_file_that_was_never_read_is_missing_data() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(0));
    let file = dir.path().join("targets.json");
    let set = EndpointSet::new(Arc::new(String::new), Vec::new(), vec![file.clone()], clock.clone());
    set.refresh().await;
    assert_eq!(reported(&set).len(), 1);
    std::fs::write(file, "[]").unwrap();
    clock.advance_ms(LOOKUP_INTERVAL_MS as _);
    set.refresh_absent().await;
    assert!(set.view().is_empty());
}

#[tokio::test]
async fn others_may_tell_what_an_address_has_that_never_answered() {
    let kind_of = |entry: &str, silent: &str, members: &[&str]| {
        let site =
            SiteInfo { members: members.iter().map(ToString::to_string).collect(), ..SiteInfo::default() };
        let info = EndpointInfo {
            kind: "store".to_owned(),
            label_sets: Vec::new(),
            mint: 0,
            maxt: 1,
            has_store: true,
            slot_label: None,
            offers: Vec::new(),
            continuous_since: None,
            site: Some(Arc::new(site)),
            group: None,
        };
        let new = |address| Endpoint::new(EndpointClient::without_address(address));
        let both = [Endpoint { well_ms: Some(1), info: Some(info), ..new("127.0.0.1:0") }, new(silent)];
        let mut all = EndpointMap::from(both.map(|e| (e.client.address().to_owned(), Arc::new(e))));
        let spec = spec::read_yaml(&format!("endpoints: [{entry}]"), "".as_ref()).unwrap().remove(0);
        let behind = [(spec, all.keys().cloned().collect())].into();
        unknown::describe_unknown(&mut all, &behind);
        all.get(silent).map(|e| e.info.as_ref().map_or("unknown".to_owned(), |info| info.kind.clone()))
    };
    let (name, other) = ("{address: 'dns+stores:0'}", "127.0.0.2:0");
    assert_eq!(kind_of(name, other, &[]).as_deref(), Some("unknown"));
    assert_eq!(kind_of(name, other, &[other]).as_deref(), Some("store"), "a node of the same site");
    assert_eq!(kind_of("{address: 'stores:0', group: true}", other, &[]).as_deref(), Some("store"));
    assert_eq!(kind_of(name, "[::1]:0", &[]), None, "the same machine");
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
