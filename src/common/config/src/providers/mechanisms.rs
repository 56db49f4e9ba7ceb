//! The options of each service discovery mechanism, with the defaults of Prometheus 3.14.

use Kind::{Choice, Duration, File, Filters, Flag, List, Number, Pairs, Secret, SecretOrFile, Text, Url};

/// The type of an option, with its default.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Text(&'static str),
    Url(&'static str),
    /// The first one is the default.
    Choice(&'static [&'static str]),
    Number(u64),
    /// Seconds.
    Duration(u64),
    Flag(bool),
    List,
    Pairs,
    /// A list of `name` with `values`.
    Filters,
    Secret,
    /// With the key for the file.
    SecretOrFile(&'static str),
    File,
}

/// Which HTTP client settings an entry may have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    All,
    Tls,
    None,
}

pub(super) struct Mechanism {
    pub key: &'static str,
    pub refresh_s: i64,
    pub client: Client,
    pub required: &'static [(&'static str, Kind)],
    pub optional: &'static [(&'static str, Kind)],
}

const TEXT: Kind = Text("");
const URL: Kind = Url("");
const PORT: (&str, Kind) = ("port", Number(80));
const TAG_SEPARATOR: (&str, Kind) = ("tag_separator", Text(","));

const USUAL: Mechanism =
    Mechanism { key: "", refresh_s: 60, client: Client::All, required: &[], optional: &[PORT] };
const AWS: Mechanism = Mechanism {
    optional: &[
        PORT,
        ("region", TEXT),
        ("endpoint", TEXT),
        ("access_key", TEXT),
        ("secret_key", Secret),
        ("profile", TEXT),
        ("role_arn", TEXT),
        ("external_id", TEXT),
        ("filters", Filters),
        ("clusters", List),
        ("request_concurrency", Number(10)),
    ],
    ..USUAL
};
const ZOOKEEPER: Mechanism = Mechanism {
    client: Client::None,
    required: &[("servers", List), ("paths", List)],
    optional: &[("timeout", Duration(10))],
    ..USUAL
};

pub(super) const MECHANISMS: &[Mechanism] = &[
    Mechanism {
        key: "aws_sd_configs",
        required: &[("role", Choice(&["ec2", "lightsail", "ecs", "elasticache", "msk", "rds"]))],
        ..AWS
    },
    Mechanism {
        key: "azure_sd_configs",
        refresh_s: 300,
        required: &[("subscription_id", TEXT)],
        optional: &[
            PORT,
            ("environment", Text("AzurePublicCloud")),
            ("authentication_method", Choice(&["OAuth", "ManagedIdentity", "SDK", "WorkloadIdentity"])),
            ("tenant_id", TEXT),
            ("client_id", TEXT),
            ("client_secret", Secret),
            ("resource_group", TEXT),
        ],
        ..USUAL
    },
    Mechanism {
        key: "consul_sd_configs",
        refresh_s: 30,
        optional: &[
            ("server", Text("localhost:8500")),
            ("scheme", Choice(&["http", "https"])),
            ("path_prefix", TEXT),
            ("token", Secret),
            ("username", TEXT),
            ("password", Secret),
            ("datacenter", TEXT),
            ("namespace", TEXT),
            ("partition", TEXT),
            ("services", List),
            ("tags", List),
            ("node_meta", Pairs),
            ("filter", TEXT),
            ("health_filter", TEXT),
            ("allow_stale", Flag(true)),
            TAG_SEPARATOR,
        ],
        ..USUAL
    },
    Mechanism {
        key: "digitalocean_sd_configs",
        optional: &[PORT, ("role", Choice(&["droplets", "databases"]))],
        ..USUAL
    },
    Mechanism {
        key: "dns_sd_configs",
        refresh_s: 30,
        client: Client::None,
        required: &[("names", List)],
        optional: &[("type", Choice(&["SRV", "A", "AAAA", "MX", "NS"])), ("port", Number(0))],
    },
    Mechanism {
        key: "docker_sd_configs",
        required: &[("host", TEXT)],
        optional: &[
            PORT,
            ("filters", Filters),
            ("host_networking_host", Text("localhost")),
            ("match_first_network", Flag(true)),
        ],
        ..USUAL
    },
    Mechanism {
        key: "dockerswarm_sd_configs",
        required: &[("host", TEXT), ("role", Choice(&["services", "tasks", "nodes"]))],
        optional: &[PORT, ("filters", Filters)],
        ..USUAL
    },
    Mechanism { key: "ec2_sd_configs", ..AWS },
    Mechanism { key: "ecs_sd_configs", ..AWS },
    Mechanism { key: "elasticache_sd_configs", ..AWS },
    Mechanism {
        key: "eureka_sd_configs",
        refresh_s: 30,
        required: &[("server", URL)],
        optional: &[],
        ..USUAL
    },
    Mechanism {
        key: "gce_sd_configs",
        client: Client::None,
        required: &[("project", TEXT), ("zone", TEXT)],
        optional: &[PORT, ("filter", TEXT), TAG_SEPARATOR],
        ..USUAL
    },
    Mechanism {
        key: "hetzner_sd_configs",
        required: &[("role", Choice(&["hcloud", "robot"]))],
        optional: &[PORT, ("label_selector", TEXT)],
        ..USUAL
    },
    Mechanism { key: "ionos_sd_configs", required: &[("datacenter_id", TEXT)], ..USUAL },
    Mechanism {
        key: "kuma_sd_configs",
        refresh_s: 15,
        required: &[("server", URL)],
        optional: &[("client_id", TEXT), ("fetch_timeout", Duration(120))],
        ..USUAL
    },
    Mechanism { key: "lightsail_sd_configs", ..AWS },
    Mechanism { key: "linode_sd_configs", optional: &[PORT, ("region", TEXT), TAG_SEPARATOR], ..USUAL },
    Mechanism {
        key: "marathon_sd_configs",
        refresh_s: 30,
        required: &[("servers", List)],
        optional: &[("auth_token", SecretOrFile("auth_token_file"))],
        ..USUAL
    },
    Mechanism { key: "msk_sd_configs", ..AWS },
    Mechanism { key: "nerve_sd_configs", ..ZOOKEEPER },
    Mechanism {
        key: "nomad_sd_configs",
        optional: &[
            ("server", Text("http://localhost:4646")),
            ("namespace", Text("default")),
            ("region", Text("global")),
            ("allow_stale", Flag(true)),
            TAG_SEPARATOR,
        ],
        ..USUAL
    },
    Mechanism {
        key: "oci_sd_configs",
        required: &[("region", TEXT)],
        optional: &[
            PORT,
            ("auth", Choice(&["api_key", "instance_principal"])),
            ("tenancy", TEXT),
            ("user", TEXT),
            ("fingerprint", TEXT),
            ("key_file", File),
            ("key_passphrase", SecretOrFile("key_passphrase_file")),
            ("compartments", List),
        ],
        ..USUAL
    },
    Mechanism {
        key: "openstack_sd_configs",
        client: Client::Tls,
        required: &[("role", Choice(&["instance", "hypervisor", "loadbalancer"])), ("region", TEXT)],
        optional: &[
            PORT,
            ("identity_endpoint", URL),
            ("username", TEXT),
            ("userid", TEXT),
            ("password", Secret),
            ("domain_name", TEXT),
            ("domain_id", TEXT),
            ("project_name", TEXT),
            ("project_id", TEXT),
            ("application_credential_name", TEXT),
            ("application_credential_id", TEXT),
            ("application_credential_secret", Secret),
            ("all_tenants", Flag(false)),
            ("availability", Choice(&["public", "admin", "internal"])),
        ],
        ..USUAL
    },
    Mechanism {
        key: "outscale_sd_configs",
        required: &[("access_key", TEXT), ("secret_key", SecretOrFile("secret_key_file"))],
        optional: &[PORT, ("region", Text("eu-west-2")), ("endpoint", URL)],
        ..USUAL
    },
    Mechanism {
        key: "ovhcloud_sd_configs",
        client: Client::None,
        required: &[
            ("application_key", TEXT),
            ("application_secret", Secret),
            ("consumer_key", Secret),
            ("service", Choice(&["vps", "dedicated_server"])),
        ],
        optional: &[("endpoint", Text("ovh-eu"))],
        ..USUAL
    },
    Mechanism {
        key: "puppetdb_sd_configs",
        required: &[("url", URL), ("query", TEXT)],
        optional: &[PORT, ("include_parameters", Flag(false))],
        ..USUAL
    },
    Mechanism { key: "rds_sd_configs", ..AWS },
    Mechanism {
        key: "scaleway_sd_configs",
        required: &[
            ("role", Choice(&["instance", "baremetal"])),
            ("project_id", TEXT),
            ("access_key", TEXT),
            ("secret_key", SecretOrFile("secret_key_file")),
        ],
        optional: &[
            PORT,
            ("api_url", Url("https://api.scaleway.com")),
            ("zone", Text("fr-par-1")),
            ("name_filter", TEXT),
            ("tags_filter", List),
        ],
        ..USUAL
    },
    Mechanism { key: "serverset_sd_configs", ..ZOOKEEPER },
    Mechanism {
        key: "stackit_sd_configs",
        required: &[("project", TEXT)],
        optional: &[
            PORT,
            ("region", Text("eu01")),
            ("endpoint", URL),
            ("private_key", SecretOrFile("private_key_path")),
            ("service_account_key", SecretOrFile("service_account_key_path")),
            ("credentials_file_path", File),
        ],
        ..USUAL
    },
    Mechanism {
        key: "triton_sd_configs",
        client: Client::Tls,
        required: &[("account", TEXT), ("dns_suffix", TEXT), ("endpoint", TEXT)],
        optional: &[
            ("role", Choice(&["container", "cn"])),
            ("groups", List),
            ("port", Number(9163)),
            ("version", Number(1)),
        ],
        ..USUAL
    },
    Mechanism {
        key: "uyuni_sd_configs",
        required: &[("server", URL), ("username", TEXT), ("password", Secret)],
        optional: &[("entitlement", Text("monitoring_entitled")), ("separator", Text(","))],
        ..USUAL
    },
    Mechanism { key: "vultr_sd_configs", ..USUAL },
];
