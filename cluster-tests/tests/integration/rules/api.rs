//! Filters and pages of the API, reloads, rules stored through the API, and the commands.

use koios_cluster_tests::binary::koios;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{scratch, until};
use koios_proto::thanos as pb;
use reqwest::Method;

use super::*;

const RULES: &str = "groups:
- {name: a, labels: {team: x}, rules: [{record: one, expr: '1'}, {alert: Slow, expr: vector(1), for: 1h}]}
- {name: b, query_offset: 1m, rules: [{record: late, expr: time()}, {record: dropped, expr: '1'}]}
- {name: c, rules: [{record: gone, expr: '1'}]}
";

async fn names(api: &Api, params: &[(&str, &str)]) -> Result<String, String> {
    let data = api.data("/api/v1/rules", params).await?;
    Ok(Vec::from_iter(
        list(&data["groups"]).flat_map(|g| list(&g["rules"])).filter_map(|r| r["name"].as_str()),
    )
    .join(" "))
}

async fn check_filters(node: &Node) {
    let api = node.api();
    let first =
        api.data("/api/v1/rules", &[("group_limit", "1"), ("exclude_alerts", "true")]).await.expect("a page");
    assert!(first["groups"][0]["rules"][1]["alerts"].is_null() && first["groups"][1].is_null());
    let token = ("group_next_token", first["groupNextToken"].as_str().expect("a token"));
    for (params, want) in [
        (&[][..], "one Slow late dropped gone"),
        (&[("type", "alert")], "Slow"),
        (&[("type", "record"), ("match[]", "{team=\"x\"}")], "one"),
        (&[("rule_group[]", "c"), ("rule_group[]", "a"), ("file", "ignored")], "one Slow gone"),
        (&[("file[]", "other")], ""),
        (&[("group_limit", "1"), token], "late dropped"),
    ] {
        assert_eq!(names(&api, params).await.as_deref(), Ok(want), "{params:?}");
    }
    for bad in [("type", "x"), ("group_limit", "0"), token, ("match[]", "{"), ("exclude_alerts", "x")] {
        assert_eq!(api.get("/api/v1/rules", &[bad]).await.expect("an answer").0, 400, "{bad:?}");
    }
    let channel =
        tonic::transport::Endpoint::new(format!("http://127.0.0.1:{}", node.spec.ports[1])).expect("URL");
    let mut client = pb::rules_client::RulesClient::new(channel.connect_lazy());
    let mut stream =
        client.rules(pb::RulesRequest { r#type: 1, ..Default::default() }).await.expect("rules").into_inner();
    let group = format!("{:?}", stream.message().await);
    assert!(["Slow", "Pending", "site"].iter().all(|part| group.contains(part)), "{group}");
    assert_eq!(stream.message().await.expect("the end"), None);
}

#[tokio::test]
async fn pages_have_each_matching_group_once_however_many_others_lie_between_them() {
    let group = |n: usize| {
        let kind = if n % 7 == 3 { "alert" } else { "record" };
        format!(
            "- {{name: g{n:02}, interval: 1h, rules: [{{{kind}: r{n}, expr: '1', labels: {{n: '{}'}}}}]}}\n",
            n % 13
        )
    };
    let (dir, groups) = (scratch(), String::from_iter((0..40).map(group)));
    let nodes = cluster(&configure(dir.path(), &format!("groups:\n{groups}"), ""), 2).await;
    let api = nodes[1].api();
    let every = |first: usize, step| Vec::from_iter((first..40).step_by(step).map(|n| format!("r{n}")));
    until_equal(every(0, 1).join(" "), async || names(&api, &[]).await).await;
    for (filter, want) in [
        (("type", ""), every(0, 1)),
        (("type", "alert"), every(3, 7)),
        (("match[]", "{n=\"0\"}"), every(0, 13)),
        (("rule_name[]", "r39"), every(39, 1)),
    ] {
        for limit in [1, 4, 50] {
            let mut token = String::new();
            for page in want.chunks(limit) {
                let params = [filter, ("group_limit", &limit.to_string()), ("group_next_token", &token)];
                assert_eq!(names(&api, &params).await, Ok(page.join(" ")), "{params:?}");
                let data = api.data("/api/v1/rules", &params).await.expect("a page");
                token = data["groupNextToken"].as_str().unwrap_or_default().to_owned();
            }
            assert_eq!(token, "", "{filter:?} has no further page");
        }
    }
    let first = api.data("/api/v1/rules", &[("group_limit", "1")]).await.expect("a page");
    for token in [first["groupNextToken"].as_str().expect("a token"), "unknown"] {
        let params = [("type", "alert"), ("group_limit", "1"), ("group_next_token", token)];
        assert_eq!(api.get("/api/v1/rules", &params).await.expect("an answer").0, 400, "{token}");
    }
}

#[tokio::test]
async fn reloads_keep_alerts_end_series_and_survive_a_broken_file() {
    let dir = scratch();
    let mut nodes = cluster(&configure(dir.path(), RULES, ""), 2).await;
    let (first, follower) = (nodes[0].api(), nodes[1].api());
    let active_at = async || Ok(rule(&follower, "Slow").await?["alerts"][0]["activeAt"].clone());
    until_equal(4.0, async || follower.number("count({__name__=~\"one|ALERTS|gone|dropped\"})", now()).await)
        .await;
    until_equal(true, async || active_at().await.map(|at| at.is_string())).await;
    let before = active_at().await.expect("an alert");
    assert_eq!(follower.number("(late == timestamp(late)) <= bool time() - 59", now()).await, Ok(1.0));
    check_filters(&nodes[1]).await;

    configure(dir.path(), &RULES.replace("time()", "time("), "");
    let (status, text) = first.post_form("/-/reload", "").await.expect("an answer");
    assert!(status == 500 && text.contains("rules.yml: line 3: group \"b\": rule \"late\""), "{text}");
    assert_eq!(first.metric("koios_rule_files_invalid").await, Ok(1.0));
    assert_eq!(first.metric("prometheus_config_last_reload_successful").await, Ok(0.0));
    assert!(first.get("/cluster", &[]).await.expect("the page").1.contains("cannot be loaded"));
    let still_runs = format!("late > {}", now() - 58.0);
    until("the old group", TIMEOUT, || follower.number(&still_runs, now())).await;
    assert!(nodes[0].log().contains("cannot load a rule file"));

    let changed = RULES.replace("for: 1h", "for: 2h").replace("dropped", "added").replace("- {name: c", "#");
    configure(dir.path(), &changed, "");
    nodes[0].signal("-HUP");
    until_equal("one Slow late added", async || names(&follower, &[]).await).await;
    until_equal(1.0, async || follower.number("absent(gone or dropped) and added", now()).await).await;
    until_equal(before.clone(), &active_at).await;
    assert_eq!(first.metric("koios_rule_files_invalid").await, Ok(0.0));

    nodes[0].terminate();
    nodes[0].wait(TIMEOUT).expect("it ends");
    let goes_on = format!("timestamp(one) > {0} and on () late > {0} - 60", now());
    until("the follower evaluates all groups", TIMEOUT, || follower.number(&goes_on, now())).await;
    until_equal(before, &active_at).await;
}

async fn call(node: &Node, method: Method, path: &str, body: &str) -> (u16, String) {
    let client = reqwest::Client::builder().no_proxy().build().expect("a client");
    let request = client.request(method, format!("http://{}/config/v1/rules{path}", node.spec.http()));
    let response = request.body(body.to_owned()).send().await.expect("an answer");
    (response.status().as_u16(), response.text().await.expect("its text"))
}

#[tokio::test]
async fn stored_rules_reach_nodes_that_were_away() {
    let dir = scratch();
    let mut nodes = cluster(&configure(dir.path(), "", ""), 2).await;
    let group = "name: a/b%\nrules:\n- {record: stored, expr: 7, labels: {text: \"no: #\\n'\", on: 'yes'}}\n";
    let (namespace, path) = ("/team%2F1", "/team%2F1/a%2Fb%25");
    assert_eq!(call(&nodes[0], Method::GET, path, "").await, (404, "group does not exist\n".to_owned()));
    assert_eq!(call(&nodes[0], Method::POST, namespace, &group.replace('7', "a b")).await.0, 400);
    assert_eq!(call(&nodes[0], Method::POST, namespace, group).await.0, 202);
    let (status, shown) = call(&nodes[1], Method::GET, path, "").await;
    assert_eq!((status, call(&nodes[1], Method::POST, namespace, &shown).await.0), (200, 202), "{shown}");
    assert_eq!(call(&nodes[0], Method::GET, path, "").await.1, shown);
    let api = nodes[1].api();
    until_equal(7.0, async || api.number(r#"stored{text="no: #\n'",on="yes"}"#, now()).await).await;
    assert_eq!(names(&api, &[("file[]", "team/1")]).await.as_deref(), Ok("stored"));

    nodes.iter_mut().for_each(Node::kill);
    nodes[0] = nodes[0].spec.start();
    nodes[0].ready().await;
    assert_eq!(call(&nodes[0], Method::DELETE, path, "").await.0, 202);
    assert_eq!(call(&nodes[0], Method::POST, "/other", &group.replace("stored", "new")).await.0, 202);
    nodes[1] = nodes[1].spec.start();
    until_equal("new", async || names(&api, &[]).await).await;
    assert_eq!(call(&nodes[1], Method::GET, namespace, "").await.0, 404);

    let plain = NodeSpec::new("plain", dir.path()).start();
    plain.ready().await;
    assert_eq!(call(&plain, Method::POST, namespace, group).await.0, 404);
}

/// Exit code and output.
pub(super) fn command(dir: &Path, line: &str) -> (i32, String) {
    let out =
        std::process::Command::new(koios()).args(line.split(' ')).current_dir(dir).output().expect("it runs");
    (
        out.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned(),
    )
}

#[tokio::test]
async fn a_backfill_joins_the_live_series_and_can_be_repeated() {
    let dir = scratch();
    let rules =
        "groups: [{name: g, rules: [{record: clock, expr: time()}, {record: half, expr: clock % 100 < 50}]}]";
    let mut nodes = cluster(&configure(dir.path(), rules, "scrape_configs: [{job_name: none}]"), 2).await;
    let (api, start) = (nodes[1].api(), now().floor() - 10_000.0);
    until("the first evaluation", TIMEOUT, || api.number("clock", now())).await;
    let line =
        format!("rules backfill --url=http://{} --start={start} --end={}", nodes[0].spec.http(), now());
    let (code, text) = command(dir.path(), &format!("{line} --dry-run clock"));
    assert!(code == 0 && text.contains("estimate: 1 series") && !text.contains("written"), "{text}");
    assert!(command(dir.path(), &format!("{line} other")).1.contains("no recording rule"));
    let (code, text) = command(dir.path(), &format!("{line} rules.yml"));
    assert_eq!(code, 0, "{text}");
    until("no gap", TIMEOUT, || has_no_gap(&api, "clock", start)).await;
    let (_, text) = command(dir.path(), &format!("{line} clock"));
    assert!(text.ends_with(": 0 samples written\n"), "{text}");
    for node in &nodes {
        until_equal((), async || node.api().has_two_copies().await).await;
    }
    nodes[0].kill();
    until_equal(4500.0, async || api.number("count_over_time(half[9000s:1s])", start + 9100.0).await).await;
}

#[test]
fn commands_have_the_exit_codes_of_promtool() {
    let dir = scratch();
    for (file, text) in [
        ("twice", "groups: [{name: g, rules: [{record: a, expr: b}, {record: a, expr: c}]}]"),
        (
            "foreign",
            "namespace: n\ngroups: [{name: g, tenant: t, rules: [{record: a, expr: b, debug: true}]}]",
        ),
        (
            "tests",
            "tests: [{name: good, promql_expr_test: [{expr: a}]}, {name: <bad>, promql_expr_test: [{expr: '1'}]}]",
        ),
    ] {
        std::fs::write(dir.path().join(file), text).expect("a file");
    }
    for (line, code, part) in [
        ("check rules twice", 0, "duplicate rule a"),
        ("check rules --lint-fatal twice", 3, "duplicate rule a"),
        ("check rules --lint=none --lint-fatal twice", 0, "2 rules found"),
        ("check rules --lint-fatal twice foreign", 1, "namespace"),
        ("check rules --ignore-unknown-fields foreign", 0, "1 rules found"),
        ("test rules --run=^go --diff tests", 0, "1 passed, 0 failed"),
        ("test rules --junit=out tests", 1, "1 passed, 1 failed"),
    ] {
        let got = command(dir.path(), line);
        assert!(got.0 == code && got.1.contains(part), "{line}: {got:?}");
    }
    assert!(std::fs::read_to_string(dir.path().join("out")).expect("XML").contains("&lt;bad&gt;"));
}
