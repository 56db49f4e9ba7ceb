//! Fields of objects mean what the same fields of a configuration file mean.

use serde_json::json;

use super::*;

/// The first job of an object in the namespace `ns`. The content of a key is its own path.
fn job(resource: Resource, spec: &Value) -> Result<ScrapeConfig, String> {
    job_under(&PrometheusSpec::parse(WITH_FILES).unwrap(), resource, spec)
}

const WITH_FILES: &str = "arbitraryFSAccessThroughSMs: {deny: false}";

fn job_under(prometheus: &PrometheusSpec, resource: Resource, spec: &Value) -> Result<ScrapeConfig, String> {
    let jobs = jobs::generate(resource, "ns/a", spec, prometheus, &mut |r| {
        Ok([r.kind, r.namespace, r.name, r.key].join("/"))
    })?;
    ScrapeConfig::parse(&jobs[0].to_string(), &GlobalConfig::default()).map_err(|e| e.to_string())
}

#[test]
fn fields_of_a_monitor_are_converted() {
    let key = |key: &str| json!({ "name": "s", "key": key });
    let spec = json!({
        "sampleLimit": 7, "bodySizeLimit": "1MB", "scrapeClassicHistograms": true, "convertClassicHistogramsToNHCB": true,
        "nativeHistogramMinBucketFactor": "1100m", "attachMetadata": { "node": true }, "selectorMechanism": "RoleSelector",
        "selector": { "matchLabels": { "a": "b" }, "matchExpressions": [{ "key": "c", "operator": "DoesNotExist" }] },
        "podMetricsEndpoints": [{
            "interval": "5s", "scrapeTimeout": "", "path": "/m", "scheme": "HTTPS", "enableHttp2": false,
            "params": { "camelCase": ["1"] }, "bearerTokenSecret": { "key": "" }, "honorLabels": true,
            "oauth2": { "clientId": { "configMap": key("id") }, "clientSecret": key("pw"), "tokenUrl": "http://t" },
            "tlsConfig": { "ca": {}, "caFile": "/ca", "cert": { "secret": key("crt") }, "keySecret": key("key") },
            "proxyUrl": "http://p", "proxyConnectHeader": { "X-A": [key("h")] },
            "metricRelabelings": [{ "action": "LabelDrop", "regex": "x" }, { "targetLabel": "y", "replacement": "" }],
        }],
    });
    let want = "{job_name: podMonitor/ns/a/0, sample_limit: 7, body_size_limit: 1MB, honor_labels: true, \
        always_scrape_classic_histograms: true, convert_classic_histograms_to_nhcb: true, \
        native_histogram_min_bucket_factor: 1.1, scrape_interval: 5s, metrics_path: /m, scheme: https, \
        enable_http2: false, params: {camelCase: ['1']}, \
        oauth2: {client_id: configmap/ns/s/id, client_secret: secret/ns/s/pw, token_url: 'http://t'}, \
        tls_config: {ca_file: /ca, cert: secret/ns/s/crt, key: secret/ns/s/key}, \
        proxy_url: 'http://p', proxy_connect_header: {X-A: [secret/ns/s/h]}, \
        metric_relabel_configs: [{action: labeldrop, regex: x}, {target_label: y, replacement: ''}], \
        kubernetes_sd_configs: [{role: pod, namespaces: {names: [ns]}, attach_metadata: {node: true}, \
        selectors: [{role: pod, label: 'a in (b),!c'}]}]}";
    let got = ScrapeConfig { relabel_configs: Vec::new(), ..job(Resource::PodMonitor, &spec).unwrap() };
    assert_eq!(got, ScrapeConfig::parse(want, &GlobalConfig::default()).unwrap());
}

#[test]
fn a_scrape_config_has_the_other_kinds_of_discovery() {
    let secret = json!({ "name": "s", "key": "k" });
    let spec = json!({
        "enableHTTP2": false, "nameEscapingScheme": "AllowUTF8", "nameValidationScheme": "UTF8",
        "kubernetesSDConfigs": [{ "role": "EndpointSlice", "apiServer": "http://k" }],
        "httpSDConfigs": [{ "url": "http://h", "refreshInterval": "5s" }],
        "dnsSDConfigs": [{ "names": ["a"], "type": "A", "port": 80 }],
        "consulSDConfigs": [{ "server": "c:8500", "tokenRef": secret, "nodeMeta": { "key": "a" } }],
        "ec2SDConfigs": [{ "region": "r", "accessKey": secret, "secretKey": secret, "roleARN": "arn" }],
        "dockerSwarmSDConfigs": [{ "host": "http://d", "role": "Tasks" }],
    });
    let job = job(Resource::ScrapeConfig, &spec).unwrap();
    assert_eq!((job.discovery_warning(), job.http_sd_configs[0].refresh_ms), (None, 5_000));
    assert_eq!((job.kubernetes_sd_configs.len(), job.providers.len()), (1, 4));
}

#[test]
fn invalid_objects_are_refused_with_the_cause() {
    for (resource, spec, cause) in [
        (Resource::Probe, json!({ "prober": { "url": "http://a" } }), "prober.url"),
        (Resource::Probe, json!({ "prober": { "url": "a:1" }, "targets": 3 }), "staticConfig"),
        (Resource::ServiceMonitor, json!({ "endpoints": [{ "interval": "soon" }] }), "scrape_interval"),
        (
            Resource::ServiceMonitor,
            json!({ "endpoints": [{}], "selector": { "matchExpressions": [{}] } }),
            "NotIn",
        ),
        (Resource::ScrapeConfig, json!({ "scrapeClass": "mesh" }), "\"mesh\" does not exist"),
        (Resource::ScrapeConfig, json!({ "kubernetesSDConfigs": [{ "kubeconfigFile": "a" }] }), "kubeconfig"),
    ] {
        assert!(job(resource, &spec).unwrap_err().contains(cause), "{spec}");
    }
}

const CLASSES: &str = "
serviceDiscoveryRole: EndpointSlice
podTargetLabels: [team]
scrapeClasses:
- {name: plain, default: true, relabelings: [{targetLabel: class, replacement: plain}]}
- name: mesh
  tlsConfig: {caFile: /ca, certFile: /cert, keyFile: /key, insecureSkipVerify: true}
  authorization: {credentialsFile: /token}
  fallbackScrapeProtocol: PrometheusText0.0.4
  attachMetadata: {node: true}
  metricRelabelings: [{action: LabelDrop, regex: a}]";

#[test]
fn an_object_with_a_scrape_class_is_one_with_the_settings_of_the_class() {
    let [prometheus, none] =
        [CLASSES, ""].map(|classes| PrometheusSpec::parse(&format!("{WITH_FILES}{classes}")).unwrap());
    let yaml = |text: String| koios_config::yaml::read::<Value>(&text).unwrap();
    let mesh = "fallbackScrapeProtocol: PrometheusText0.0.4, attachMetadata: {node: true}";
    let (tls, drop) = ("caFile: /ca, certFile: /cert, keyFile: /key", "{action: LabelDrop, regex: a}");
    let (secret, class) = ("{name: s, key: k}", "{targetLabel: class, replacement: plain}");
    for (short, long) in [
        (
            "endpoints: [{relabelings: [{targetLabel: b}]}]".to_owned(),
            format!("endpoints: [{{relabelings: [{class}, {{targetLabel: b}}]}}]"),
        ),
        (
            "scrapeClass: mesh, endpoints: [{bearerTokenSecret: {key: ''}, metricRelabelings: [{targetLabel: b}]}]".to_owned(),
            format!(
                "{mesh}, endpoints: [{{tlsConfig: {{{tls}, insecureSkipVerify: true}}, \
                 authorization: {{credentialsFile: /token}}, metricRelabelings: [{drop}, {{targetLabel: b}}]}}]"
            ),
        ),
        (
            format!("scrapeClass: mesh, endpoints: [{{bearerTokenFile: /own, tlsConfig: {{ca: {{secret: {secret}}}, cert: {{}}}}}}]"),
            format!(
                "{mesh}, endpoints: [{{bearerTokenFile: /own, metricRelabelings: [{drop}], \
                 tlsConfig: {{ca: {{secret: {secret}}}, certFile: /cert, keyFile: /key}}}}]"
            ),
        ),
    ] {
        let long = yaml(format!("{{{long}, serviceDiscoveryRole: EndpointSlice, podTargetLabels: [team]}}"));
        let got = job_under(&prometheus, Resource::ServiceMonitor, &yaml(format!("{{{short}}}"))).unwrap();
        assert_eq!(got, job_under(&none, Resource::ServiceMonitor, &long).unwrap(), "{short}");
    }
    let own_role = json!({ "serviceDiscoveryRole": "Endpoints", "endpoints": [{}] });
    let job = job_under(&prometheus, Resource::ServiceMonitor, &own_role).unwrap();
    assert_eq!(job.kubernetes_sd_configs[0].role, koios_config::KubernetesRole::Endpoints);
    for (resource, mut spec) in [
        (Resource::PodMonitor, json!({ "podMetricsEndpoints": [{}] })),
        (Resource::Probe, json!({ "prober": { "url": "a:1" }, "targets": { "ingress": {} } })),
        (Resource::ScrapeConfig, json!({})),
    ] {
        spec["scrapeClass"] = "mesh".into();
        let job = job_under(&prometheus, resource, &spec).unwrap();
        assert!(job.http.authorization.is_some() && job.metric_relabel_configs.len() == 1, "{spec}");
    }
}

#[test]
fn mistakes_in_the_prometheus_spec_are_named() {
    for (yaml, cause) in [
        ("scrapeClass: []", "unknown field \"scrapeClass\""),
        ("- a", "expected a mapping"),
        ("arbitraryFSAccessThroughSMs: true", "expected a mapping"),
        ("arbitraryFSAccessThroughSMs: {deny: never}", "true or false"),
        ("arbitraryFSAccessThroughSMs: {allowedNamespaces: a}", "a list"),
        ("scrapeClasses: {name: a}", "must be a list"),
        ("serviceDiscoveryRole: Pod", "EndpointSlice"),
        ("ruleSelector: {release: a}", "`ruleSelector`: unknown field"),
        ("scrapeClasses: [{default: true}]", "needs a `name`"),
        ("scrapeClasses: [{name: a, default: true}, {name: b, default: true}]", "only one"),
        ("scrapeClasses: [{name: a, relabelings: [{regex: (}]}]", "scrape class \"a\""),
    ] {
        let why = PrometheusSpec::parse(yaml).unwrap_err();
        assert!(why.contains(cause), "{yaml}: {why}");
    }
    assert!(!PrometheusSpec::parse("").unwrap().uses_slices);
    let spec = PrometheusSpec::parse("{ruleSelector: {matchLabels: {a: b}}, probeSelector: {}}").unwrap();
    assert_eq!(Vec::from_iter(spec.selectors.values()), ["a in (b)", ""]);
}

const ENFORCING: &str = "
kind: Prometheus
metadata: {namespace: monitoring}
spec:
  replicas: 2
  ruleSelector: {}
  serviceMonitorSelector: {}
  serviceMonitorNamespaceSelector: {matchLabels: {team: a}}
  enforcedNamespaceLabel: namespace
  excludedFromEnforcement: [{resource: prometheusrules, namespace: system}]
  enforcedSampleLimit: 100
  enforcedLabelLimit: 30
  enforcedBodySizeLimit: 1KB
  overrideHonorLabels: true
  ignoreNamespaceSelectors: true
  arbitraryFSAccessThroughSMs: {deny: true}
  scrapeClasses: [{name: mesh, default: true, tlsConfig: {caFile: /ca}}]";

#[test]
fn a_whole_prometheus_object_selects_as_for_the_operator() {
    let spec = PrometheusSpec::parse(ENFORCING).unwrap();
    assert_eq!(spec.unread, [Resource::PodMonitor, Resource::Probe, Resource::ScrapeConfig]);
    let namespaces = Vec::from_iter(spec.namespace_selectors.values());
    assert_eq!(namespaces, ["kubernetes.io/metadata.name=monitoring", "team in (a)"]);
}

#[test]
fn a_monitor_stays_in_its_namespace_and_below_the_limits() {
    let prometheus = PrometheusSpec::parse(ENFORCING).unwrap();
    let claim = json!([{ "targetLabel": "namespace", "replacement": "other" }]);
    let spec = json!({ "namespaceSelector": { "any": true }, "sampleLimit": 500, "labelLimit": 5,
        "endpoints": [{ "honorLabels": true, "params": { "config_file": ["a"] }, "metricRelabelings": claim }] });
    let mut job = job_under(&prometheus, Resource::ServiceMonitor, &spec).unwrap();
    prometheus.enforcement.limit_job(&mut job);
    assert_eq!((job.limits.samples, job.limits.labels, job.limits.body_size), (100, 5, 1024));
    assert!(!job.honor_labels);
    assert_eq!(crate::namespaces(&job.kubernetes_sd_configs[0]).unwrap(), ["ns"]);
    for rules in [&job.relabel_configs, &job.metric_relabel_configs] {
        let last = rules.last().unwrap();
        assert_eq!((&*last.target_label, &*last.replacement), ("namespace", "ns"));
    }
}

#[test]
fn only_objects_in_allowed_namespaces_name_files() {
    let of_object = |namespace: &str, field: &str| {
        format!("{{kind: Prometheus, metadata: {{namespace: {namespace}}}, spec: {{{field}}}}}")
    };
    for (yaml, is_allowed) in [
        (String::new(), false),
        ("arbitraryFSAccessThroughSMs: false".to_owned(), false),
        ("arbitraryFSAccessThroughSMs: {allowedNamespaces: [other]}".to_owned(), false),
        ("arbitraryFSAccessThroughSMs: {allowedNamespaces: [other, ns]}".to_owned(), true),
        (WITH_FILES.to_owned(), true),
        (of_object("other", "arbitraryFSAccessThroughSMs: {}"), false),
        (of_object("ns", "arbitraryFSAccessThroughSMs: {}"), true),
        (of_object("ns", "arbitraryFSAccessThroughSMs: {deny: true}"), false),
    ] {
        let prometheus = PrometheusSpec::parse(&yaml).unwrap();
        for fields in [
            json!({ "bearerTokenFile": "/a" }),
            json!({ "tlsConfig": { "certFile": "/a", "keyFile": "/a" } }),
            json!({ "basic_auth": { "password_file": "/a" } }),
            json!({ "httpHeaders": { "labels": { "files": ["/a"] } } }),
            json!({ "fileSDConfigs": [{ "files": ["/a.json"] }] }),
            json!({ "httpSDConfigs": [{ "url": "http://a", "authorization": { "credentialsFile": "/a" } }] }),
            json!({ "scrapeFailureLogFile": "/a" }),
        ] {
            let monitor = (Resource::ServiceMonitor, json!({ "endpoints": [fields] }));
            for (resource, spec) in [monitor, (Resource::ScrapeConfig, fields)] {
                let why = job_under(&prometheus, resource, &spec).err();
                assert_eq!(why.is_none(), is_allowed, "{yaml} {spec} {why:?}");
                assert!(why.is_none_or(|why| why.contains("a file of the node")));
            }
        }
    }
}

#[test]
fn discovery_of_a_team_needs_a_login_of_its_own() {
    let secret = json!({ "name": "s", "key": "k" });
    let azure = |method: &str, secret: &Value| {
        json!({ "azureSDConfigs": [{ "subscriptionID": "a", "tenantID": "a", "clientID": "a",
            "authenticationMethod": method, "clientSecret": secret }] })
    };
    for (spec, is_allowed) in [
        (json!({ "ec2SDConfigs": [{ "region": "r" }] }), false),
        (json!({ "ec2SDConfigs": [{ "region": "r", "accessKey": secret, "secretKey": secret }] }), true),
        (json!({ "gceSDConfigs": [{ "project": "p", "zone": "z" }] }), false),
        (azure("ManagedIdentity", &secret), false),
        (azure("OAuth", &json!(" ")), false),
        (azure("OAuth", &secret), true),
        (json!({ "openstackSDConfigs": [{ "role": "instance", "region": "r" }] }), false),
        (json!({ "dockerSDConfigs": [{ "host": "unix:///run/docker.sock" }] }), false),
        (json!({ "dnsSDConfigs": [{ "names": ["a"] }] }), true),
    ] {
        let job = job(Resource::ScrapeConfig, &spec).unwrap();
        assert_eq!(job.providers.len(), 1, "{spec}");
        let check = |yaml| PrometheusSpec::parse(yaml).unwrap().node_access.check_discovery("ns/a", &job);
        assert_eq!((check("").is_ok(), check(WITH_FILES)), (is_allowed, Ok(())), "{spec}");
    }
}

#[test]
fn a_rule_reads_and_writes_only_its_namespace() {
    let enforcement = PrometheusSpec::parse(ENFORCING).unwrap().enforcement;
    let rule = json!({ "record": "r", "expr": "rate(a{namespace=~\".*\"}[5m]) / b", "labels": { "namespace": "other" } });
    let spec = json!({ "groups": [{ "rules": [rule] }] }).to_string();
    let file: Value = serde_json::from_str(&rule_file("ns/a", &spec, &enforcement)).unwrap();
    let expr = "rate(a{namespace=\"ns\"}[5m]) / b{namespace=\"ns\"}";
    assert_eq!(
        file["groups"][0]["rules"][0],
        json!({ "record": "r", "expr": expr, "labels": { "namespace": "ns" } })
    );
    assert_eq!(rule_file("system/a", &spec, &enforcement), spec);
}
