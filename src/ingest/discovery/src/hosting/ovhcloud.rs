//! OVHcloud: one target per VPS or dedicated server. The address has no port, and `instance` is the server's name.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use koios_config::StaticGroup;
use koios_http_client::api::{Api, Reply, concurrently, encode};
use koios_http_client::credentials::hex;
use koios_http_client::document::Document;
use reqwest::Method;

use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const VPS_LABELS: &Fields = &[
    ("cluster", "cluster"),
    ("disk", "model.disk|0"),
    ("display_name", "displayName"),
    ("maximum_additional_ip", "model.maximumAdditionnalIp|0"),
    ("memory", "model.memory|0"),
    ("memory_limit", "memoryLimit|0"),
    ("model_name", "model.name"),
    ("model_vcore", "model.vcore|0"),
    ("name", "name"),
    ("netboot_mode", "netbootMode"),
    ("offer", "model.offer"),
    ("offer_type", "offerType"),
    ("state", "state"),
    ("vcore", "vcore|0"),
    ("version", "model.version"),
    ("zone", "zone"),
];
const DEDICATED_LABELS: &Fields = &[
    ("commercial_range", "commercialRange"),
    ("datacenter", "datacenter"),
    ("link_speed", "linkSpeed|0"),
    ("name", "name"),
    ("no_intervention", "noIntervention|false"),
    ("os", "os"),
    ("rack", "rack"),
    ("reverse", "reverse"),
    ("server_id", "serverId|0"),
    ("state", "state"),
    ("support_level", "supportLevel"),
];

/// The status of OVHcloud for a service that has expired.
const EXPIRED: u16 = 460;

struct Client<'a> {
    provider: &'a Provider,
    api: Api<'a>,
    /// Signatures use the clock of the server, which is this far ahead.
    ahead_s: i64,
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let endpoint = provider.config.text("endpoint");
    let url = match endpoint.split_once('-') {
        Some(("ovh", "us")) => "https://api.us.ovhcloud.com/1.0".to_owned(),
        Some((brand @ ("ovh" | "kimsufi" | "soyoustart"), place @ ("eu" | "ca"))) => {
            format!("https://{place}.api.{brand}.com/1.0")
        }
        _ => endpoint.to_owned(),
    };
    let api = provider
        .api(url)
        .header("x-ovh-application", provider.config.text("application_key"))
        .header("x-ovh-consumer", provider.secret("consumer_key")?);
    let time = api.get("/auth/time", &[]).await?.text()?;
    let time: u32 = time.parse().map_err(|_| "/auth/time gave no time; check `endpoint`")?;
    let client = Client { provider, api, ahead_s: i64::from(time) - provider.clock.now_ms() / 1000 };
    let path = if provider.config.text("service") == "vps" { "/vps" } else { "/dedicated/server" };
    let names = Vec::from_iter(client.get(path).await?.list_with("")?.iter().map(|name| name.text("")));
    let targets = concurrently(names.iter().map(|name| async {
        let found = client.target(format!("{path}/{}", encode(name))).await;
        Ok(last.part("instance", name, found.map(Vec::from_iter)))
    }))
    .await?;
    Ok(targets.into_iter().flatten().collect())
}

impl Client<'_> {
    async fn get(&self, path: &str) -> Result<Reply> {
        let (url, time) = (self.api.url(path, &[])?, self.provider.clock.now_ms() / 1000 + self.ahead_s);
        let (secret, consumer) =
            (self.provider.secret("application_secret")?, self.provider.secret("consumer_key")?);
        let signed = format!("{secret}+{consumer}+GET+{url}++{time}");
        let signature = format!("$1${}", hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, signed.as_bytes())));
        let request = self.api.request(Method::GET, url).await?;
        self.api.send(request.header("x-ovh-timestamp", time).header("x-ovh-signature", signature)).await
    }

    async fn target(&self, path: String) -> Result<Option<StaticGroup>> {
        // Expired servers stay in the list, but their details are refused.
        let reply = self.get(&path).await?;
        if reply.status() == EXPIRED {
            return Ok(None);
        }
        let server = reply.object_with("name")?;
        let ips = self.get(&format!("{path}/ips")).await?.list_with("")?;
        let ips = ips.iter().filter_map(|ip| ip.text("").trim_end_matches("/32").parse::<IpAddr>().ok());
        let last = |is_ipv4| {
            ips.clone().rfind(|ip| ip.is_ipv4() == is_ipv4 && !ip.is_unspecified()).map(|ip| ip.to_string())
        };
        let in_brackets = |path| format!("[{}]", server.texts(path, "").join(" "));
        let labels = if path.starts_with("/vps") {
            MetaLabels::new("ovhcloud_vps")
                .fields(&server, VPS_LABELS)
                .set("datacenter", in_brackets("model.datacenter"))
        } else {
            MetaLabels::new("ovhcloud_dedicated_server").fields(&server, DEDICATED_LABELS)
        };
        let labels = labels
            .set("ipv4", last(true).unwrap_or_default())
            .set("ipv6", last(false).unwrap_or_default())
            .plain("instance", server.text("name"));
        Ok(last(true).or(last(false)).map(|address| labels.target_at(address)))
    }
}
