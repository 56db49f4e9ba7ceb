//! The `OTEL_*` variables of the OpenTelemetry SDKs. They add to a configured collector, or name one if there is none.
//!
//! As the specification asks, an empty variable counts as unset, and an invalid one is logged and ignored.

use koios_config::{HttpClientConfig, HttpHeader, Secret, SecretSource, TracingConfig};

use crate::collector::HTTP_PATH;

/// Gives the value of a variable.
pub(crate) struct Environment<'a>(pub &'a dyn Fn(&str) -> Option<String>);

impl Environment<'_> {
    /// What `configured` has set stays.
    pub fn apply(&self, configured: Option<TracingConfig>) -> Option<TracingConfig> {
        if self.parsed("OTEL_SDK_DISABLED", |text| text.parse().ok()) == Some(true) {
            return None;
        }
        let mut config = configured.or_else(|| self.collector())?;
        let service = self.get("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name));
        // Of two attributes with one name, the later counts.
        config.resource.splice(..0, self.pairs("OTEL_RESOURCE_ATTRIBUTES").into_iter().chain(service));
        for (name, value) in self.pairs("OTEL_EXPORTER_OTLP_HEADERS") {
            if config.http.headers.iter().all(|header| !header.name.eq_ignore_ascii_case(&name)) {
                config
                    .http
                    .headers
                    .push(HttpHeader { name, values: vec![SecretSource::Inline(Secret::new(value))] });
            }
        }
        let is_gzip = |text: &str| ["gzip", "none"].contains(&text).then_some(text == "gzip");
        config.gzip |= self.parsed("OTEL_EXPORTER_OTLP_COMPRESSION", is_gzip).unwrap_or(false);
        let tls = &mut config.http.tls;
        for (file, name) in [
            (&mut tls.ca, "OTEL_EXPORTER_OTLP_CERTIFICATE"),
            (&mut tls.cert, "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"),
            (&mut tls.key, "OTEL_EXPORTER_OTLP_CLIENT_KEY"),
        ] {
            *file = file.take().or_else(|| self.get(name).map(|path| SecretSource::File(path.into())));
        }
        Some(config)
    }

    fn collector(&self) -> Option<TracingConfig> {
        if self.get("OTEL_TRACES_EXPORTER").is_some_and(|names| !names.to_lowercase().contains("otlp")) {
            return None;
        }
        let below_base = |base: String| base.trim_end_matches('/').to_owned() + HTTP_PATH;
        let endpoint = self.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
        let endpoint = endpoint.or_else(|| self.get("OTEL_EXPORTER_OTLP_ENDPOINT").map(below_base))?;
        let is_grpc = |text: &str| ["grpc", "http/protobuf"].contains(&text).then_some(text == "grpc");
        let fraction = |text: &str| text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
        let sampler = self.parsed("OTEL_TRACES_SAMPLER", |text| {
            let share = match text.trim_start_matches("parentbased_") {
                "always_on" => 1.0,
                "always_off" => 0.0,
                "traceidratio" => self.parsed("OTEL_TRACES_SAMPLER_ARG", fraction).unwrap_or(1.0),
                _ => return None,
            };
            Some((share, text.starts_with("parentbased_")))
        });
        let (sampling_fraction, follows_parent) = sampler.unwrap_or((1.0, true));
        // The SDKs differ in their default protocol, so the port decides.
        let has_grpc_port = endpoint.split('/').any(|part| part.ends_with(":4317"));
        let positive = |text: &str| text.parse().ok().filter(|ms| *ms > 0);
        Some(TracingConfig {
            grpc: self.parsed("OTEL_EXPORTER_OTLP_PROTOCOL", is_grpc).unwrap_or(has_grpc_port),
            endpoint,
            sampling_fraction,
            follows_parent,
            insecure: self.parsed("OTEL_EXPORTER_OTLP_INSECURE", |text| text.parse().ok()).unwrap_or(false),
            http: HttpClientConfig::default(),
            resource: Vec::new(),
            gzip: false,
            timeout_ms: self.parsed("OTEL_EXPORTER_OTLP_TIMEOUT", positive).unwrap_or(10_000),
        })
    }

    /// A variable of the exporter has a form for traces, which comes first.
    fn get(&self, name: &str) -> Option<String> {
        let value = |name: &str| Some(self.0(name)?.trim().to_owned()).filter(|text| !text.is_empty());
        value(&name.replace("_OTLP_", "_OTLP_TRACES_")).or_else(|| value(name))
    }

    fn parsed<T>(&self, variable: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let value = self.get(variable)?.to_lowercase();
        let parsed = parse(&value);
        if parsed.is_none() {
            tracing::warn!(
                variable,
                value,
                "this value of an environment variable is not supported and has no effect"
            );
        }
        parsed
    }

    /// Reads `name=value,name=value` with percent escapes. The values may be secrets.
    fn pairs(&self, variable: &str) -> Vec<(String, String)> {
        let text = self.get(variable).unwrap_or_default();
        let form = text.replace('+', "%2B").replace('&', "%26").replace(',', "&");
        let all = url::form_urlencoded::parse(form.as_bytes())
            .map(|(n, v)| (n.trim().to_owned(), v.trim().to_owned()));
        let (pairs, invalid): (Vec<_>, Vec<_>) =
            all.partition(|(name, value)| !name.is_empty() && !value.is_empty());
        if !invalid.is_empty() {
            tracing::warn!(
                variable,
                "a part of an environment variable lacks its name or value and has no effect"
            );
        }
        pairs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(yaml: &str, variables: &str) -> Option<TracingConfig> {
        let get = |name: &str| {
            let start = format!("{}=", name.replace("OTEL_", "").replace("EXPORTER_OTLP_", ""));
            variables.split(' ').find_map(|pair| pair.strip_prefix(&start)).map(str::to_owned)
        };
        Environment(&get).apply(koios_config::parse(yaml, "").unwrap().tracing)
    }

    #[test]
    fn variables_alone_name_a_collector() {
        let shown = |c: TracingConfig| {
            format!("{} {} {} {}", c.endpoint, c.grpc, c.sampling_fraction, c.follows_parent)
        };
        for (variables, want) in [
            ("ENDPOINT=http://a/otlp/ TRACES_SAMPLER=x", "http://a/otlp/v1/traces false 1 true"),
            ("ENDPOINT=http://a TRACES_ENDPOINT=http://b:4317", "http://b:4317 true 1 true"),
            ("TRACES_ENDPOINT=b:1 TRACES_PROTOCOL=GRPC", "b:1 true 1 true"),
            ("TRACES_ENDPOINT=b:1 TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.5", "b:1 false 0.5 false"),
            ("ENDPOINT=http://a TRACES_EXPORTER=none", ""),
            ("ENDPOINT=http://a SDK_DISABLED=TRUE", ""),
            ("ENDPOINT= SERVICE_NAME=a", ""),
        ] {
            assert_eq!(applied("{}", variables).map(shown).unwrap_or_default(), want, "{variables}");
        }
    }

    #[test]
    fn variables_add_to_the_section() {
        let variables =
            "ENDPOINT=http://b HEADERS=a=2,b=Basic%20x+y==,c SERVICE_NAME=s RESOURCE_ATTRIBUTES=k=v%2C";
        let got = applied("tracing: {endpoint: 'a:1', headers: {A: '1'}}", variables);
        let want = applied("tracing: {endpoint: 'a:1', headers: {A: '1', b: 'Basic x+y=='}}", "").unwrap();
        let resource = vec![("k".into(), "v,".into()), ("service.name".into(), "s".into())];
        assert_eq!(got, Some(TracingConfig { resource, ..want }));
    }
}
