//! dnsmasq, Consul, Nomad, ZooKeeper and moto: labels, changes and outages.

use std::time::Duration;

use koios_discovery::Provider;
use serde_json::json;
use tokio::time::timeout;

use crate::comparison::{COMPLETE_PROMETHEUS, compare, provider, refresh, yaml};
use crate::isolation::{Server, eventually, isolated, run};

const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";

async fn count(provider: &Provider) -> Option<usize> {
    refresh(provider).await.ok().map(|targets| targets.len())
}

/// The provider waits while nothing changes, and returns once `command` has added a target.
async fn notices(provider: &Provider, command: &str) {
    let before = count(provider).await.unwrap();
    let mut change = std::pin::pin!(provider.wait_for_change());
    assert!(timeout(Duration::from_millis(1500), &mut change).await.is_err(), "a change without a cause");
    let command = command.to_owned();
    let added = tokio::task::spawn_blocking(move || run(&command));
    timeout(Duration::from_secs(100), change).await.unwrap();
    added.await.unwrap();
    assert_eq!(count(provider).await, Some(before + 1));
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, prometheus"]
fn dns_records() {
    isolated(&["prometheus"], async {
        // Too many for UDP.
        let many: String =
            (1..=200).map(|i| format!(" --srv-host=_many._tcp.zone.test,host-{i}.zone.test,{i}")).collect();
        let records = "--local=/test/ --host-record=a.zone.test,127.0.0.2,::1 --cname=alias.zone.test,a.zone.test \
            --srv-host=_web._tcp.zone.test,a.zone.test,9100 --mx-host=zone.test,a.zone.test \
            --dns-rr=zone.test,2,026e73047465737400";
        let dns = Server::dns(&format!("{records}{many} --host-record=b.example,127.0.0.3")).await;
        let cases = yaml("
            - {targets: 2, config: {dns_sd_configs: [{names: [a.zone.test., b.example.], type: A, port: 1}]}}
            - {targets: 201, config: {dns_sd_configs: [{names: [_web._tcp, _many._tcp.zone.test, gone.zone.test]}]}}
            - {targets: 2, config: {dns_sd_configs: [{names: [a, alias.zone.test], type: aaaa, port: 2}]}}
            - {targets: 1, config: {dns_sd_configs: [{names: [zone.test, a.zone.test], type: MX, port: 3}]}}");
        compare("prometheus", cases.as_array().unwrap()).await;
        let name_servers =
            refresh(&provider(&yaml("config: {dns_sd_configs: [{names: [zone.test], type: NS, port: 4}]}")))
                .await;
        let want = json!([{"__address__": "ns.test:4", "__meta_dns_name": "zone.test", "__meta_dns_ns_record_target": "ns.test."}]);
        assert_eq!(json!(name_servers.unwrap()), want);

        let last = provider(&cases[0]).refresh(&[]).await.unwrap().targets;
        assert_eq!(last.len(), 2);
        drop(dns);
        // dnsmasq refuses names outside of its local domains. Each provider is new, as after a restart.
        for (options, want) in [
            (records, Some((2, true))),
            ("", None),
            ("--local=/test/", Some((1, true))),
            ("--local=/test/example/", Some((0, false))),
        ] {
            let _dns = Server::dns(options).await;
            let refresh = provider(&cases[0]).refresh(&last).await.ok();
            assert_eq!(refresh.map(|r| (r.targets.len(), r.problem.is_some())), want, "{options}");
        }
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, consul, prometheus-2.34"]
fn consul_services() {
    isolated(&["consul", COMPLETE_PROMETHEUS], async {
        let settings = r#"disable_update_check = true, acl { enabled = true, default_policy = "deny", tokens { master = "t" } }"#;
        let consul =
            Server::start(&format!("consul agent -dev -node=agent -log-level=err -hcl '{settings}'"), 8500)
                .await;
        let cases = yaml("
            - {targets: 4, config: {consul_sd_configs: [{token: t}]}}
            - {targets: 2, config: {consul_sd_configs: [{token: t, services: [web, absent], datacenter: dc1, allow_stale: false}]}}
            - {targets: 1, config: {consul_sd_configs: [{token: t, server: 'http://127.0.0.1:8500', tags: [a, b], tag_separator: ;}]}}
            - {targets: 2, config: {consul_sd_configs: [{authorization: {credentials: t}, node_meta: {rack-id: n1}}]}}");
        let all = provider(&cases[0]);
        assert!(eventually(async || count(&all).await == Some(1)).await);
        let register = |node: &str, service: &str, check: &str| {
            let body = yaml(&format!(
                "{{Node: {node}, Address: 127.0.0.2, NodeMeta: {{rack-id: {node}}}, TaggedAddresses: {{wan: 127.0.0.3}}, \
                 Service: {{{service}}}, Checks: [{check}]}}"
            ));
            format!("curl -sf -X PUT -H 'X-Consul-Token: t' 127.0.0.1:8500/v1/catalog/register -d '{body}'")
        };
        run(&register(
            "n1",
            "Service: web, Port: 80, Tags: [a, b], Meta: {app-v: x}",
            "{Name: c, Status: warning, ServiceID: web}",
        ));
        run(&register(
            "n2",
            "Service: web, Port: 81, Tags: [a], Address: '::1'",
            "{Name: _node_maintenance, Status: critical}",
        ));
        run(&register("n1", "Service: my db, ID: db1", "{Name: d, Status: critical, ServiceID: db1}"));
        compare(COMPLETE_PROMETHEUS, cases.as_array().unwrap()).await;
        let filtered =
            provider(&yaml("config: {consul_sd_configs: [{token: t, health_filter: Service.Port == 81}]}"));
        assert_eq!(count(&filtered).await, Some(1));
        notices(&all, &register("n3", "Service: new", "")).await;
        drop(consul);
        let why = all.refresh(&[]).await.unwrap_err().to_string();
        assert!(why.contains("http://localhost:8500/v1/catalog/services"), "{why}");
        assert!(
            koios_discovery::counters().iter().any(|(name, _, value)| name.contains("consul") && *value > 0)
        );
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, nomad"]
fn nomad_services() {
    isolated(&["nomad"], async {
        // The agent must not look for clouds or container engines, nor use control groups, as it would as root.
        let agent = r#"disable_update_check = true
            consul { auto_advertise = false, server_auto_join = false, client_auto_join = false }
            client { cpu_total_compute = 1000, options {
              "fingerprint.allowlist" = "arch,cpu,host,memory,network,nomad,storage", "driver.allowlist" = "raw_exec" } }"#;
        std::fs::write("agent.hcl", agent).unwrap();
        run("mount -t tmpfs none /sys/fs/cgroup");
        let _nomad = Server::start(
            "TMPDIR=$PWD unshare --map-user=65534 nomad agent -dev -log-level=error -config=agent.hcl",
            4646,
        )
        .await;
        let job = yaml(
            "
            Job:
              ID: shop
              TaskGroups:
              - Name: g
                Networks: [{ReservedPorts: [{Label: http, Value: 8080}]}]
                Services: [{Name: web, Provider: nomad, PortLabel: http, Tags: [a, b]}]
                Tasks: [{Name: t, Driver: raw_exec, Config: {command: /bin/sleep, args: ['600']}}]",
        );
        run(&format!("curl -sf --retry 20 127.0.0.1:4646/v1/jobs -d '{job}'"));
        let all = provider(&yaml("config: {nomad_sd_configs: [{namespace: '*'}]}"));
        assert!(eventually(async || count(&all).await == Some(1)).await);
        let allocation = &yaml(&run("curl -sf 127.0.0.1:4646/v1/allocations"))[0];
        let want = json!([{
            "__address__": "127.0.0.1:8080", "__meta_nomad_address": "127.0.0.1", "__meta_nomad_dc": "dc1",
            "__meta_nomad_namespace": "default", "__meta_nomad_node_id": allocation["NodeID"], "__meta_nomad_service": "web",
            "__meta_nomad_service_address": "127.0.0.1", "__meta_nomad_service_port": "8080", "__meta_nomad_tags": ",a,b,",
            "__meta_nomad_service_id": format!("_nomad-task-{}-group-g-web-http", allocation["ID"].as_str().unwrap()),
        }]);
        assert_eq!(json!(refresh(&provider(&yaml("config: {nomad_sd_configs: [{}]}"))).await.unwrap()), want);
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, java, ZooKeeper, prometheus"]
fn zookeeper_members() {
    isolated(&["java", ZOOKEEPER_JAR, "prometheus"], async {
        let _dns = Server::dns("--address=/#/127.0.0.1 --local=/#/").await;
        let java = format!(
            "java -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Dzookeeper.admin.enableServer=false -cp {ZOOKEEPER_JAR} org.apache.zookeeper"
        );
        let zookeeper =
            Server::start(&format!("{java}.server.ZooKeeperServerMain 2181 zookeeper"), 2181).await;
        let create = |nodes: &[&str]| {
            format!(
                "{java}.ZooKeeperMain -waitforconnection <<'END'\nls /\ncreate {}\nquit\nEND",
                nodes.join("\ncreate ")
            )
        };
        run(&create(&[
            "/nerve",
            "/nerve/web not-json",
            r#"/nerve/web/1 {"host":"a.test","port":80,"name":"one"}"#,
            r#"/nerve/2 {"host":"::1","port":81}"#,
            "/set",
            r#"/set/member_1 {"serviceEndpoint":{"host":"a.test","port":1},"status":"ALIVE","shard":2}"#,
            r#"/set/member_2 {"serviceEndpoint":{"host":"b.test","port":1},"additionalEndpoints":{"a-b":{"host":"c","port":2}}}"#,
        ]));
        let cases = yaml("
            - {targets: 2, config: {nerve_sd_configs: [{servers: [127.0.0.1], paths: [/nerve, /later]}]}}
            - {targets: 2, config: {serverset_sd_configs: [{servers: ['127.0.0.1:1', '127.0.0.1:2181'], paths: [/set]}]}}");
        compare("prometheus", cases.as_array().unwrap()).await;
        let nerve = provider(&cases[0]);
        notices(&nerve, &create(&[r#"/later {"host":"d.test","port":1}"#])).await;
        drop(zookeeper);
        assert!(nerve.refresh(&[]).await.unwrap_err().to_string().contains("ZooKeeper 127.0.0.1"));
    });
}

#[test]
#[ignore = "needs root, dnsmasq, openssl, curl, moto_server, prometheus"]
fn ec2_instances() {
    isolated(&["moto_server", "prometheus"], async {
        let _moto =
            Server::start("MOTO_EC2_LOAD_DEFAULT_AMIS=false moto_server -H 127.0.0.1 -p 5000", 5000).await;
        for team in ["a%26b", "c"] {
            run(&format!(
                "curl -sf --aws-sigv4 aws:amz:eu-west-1:ec2 -u k:s 127.0.0.1:5000 -d 'Action=RunInstances&Version=2016-11-15\
                 &ImageId=ami-1&MinCount=2&MaxCount=2&TagSpecification.1.ResourceType=instance\
                 &TagSpecification.1.Tag.1.Key=my:team&TagSpecification.1.Tag.1.Value={team}'"
            ));
        }
        let account = "endpoint: 'http://127.0.0.1:5000', region: eu-west-1, access_key: k, secret_key: s";
        let cases = [(4, "port: 9100"), (2, "filters: [{name: 'tag:my:team', values: [x, a&b]}]")].map(
            |(count, more)| {
                yaml(&format!("{{targets: {count}, config: {{ec2_sd_configs: [{{{account}, {more}}}]}}}}"))
            },
        );
        compare("prometheus", &cases).await;
    });
}
