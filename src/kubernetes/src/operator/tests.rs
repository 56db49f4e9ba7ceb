//! Fields of objects mean what the same fields of a configuration file mean.

use serde_json::json;

use super::*;

/// The first job of an object in the namespace `ns`. The content of a key is its own path.
fn job(resource: Resource, spec: &Value) -> Result<ScrapeConfig, String> {
    let jobs =
        jobs::generate(resource, "ns/a", spec, &mut |r| Ok([r.kind, r.namespace, r.name, r.key].join("/")))?;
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
        (Resource::ScrapeConfig, json!({ "scrapeClass": "mesh" }), "scrape classes"),
        (Resource::ScrapeConfig, json!({ "kubernetesSDConfigs": [{ "kubeconfigFile": "a" }] }), "kubeconfig"),
    ] {
        assert!(job(resource, &spec).unwrap_err().contains(cause), "{spec}");
    }
}
