//! `koios certs`: the CA of a cluster and the certificates of its nodes. Works on files; running nodes see the changes.

use std::ops::Range;
use std::path::{Path, PathBuf};

use koios_auth::file_value::FileReader;
use koios_model::SystemClock;
use koios_model::timestamp::rfc3339;
use koios_tls::{Authority, Certificate, NodeName, Revocations, generate_key, random_token};

use koios_security::certificates::files;
use koios_security::certificates::files::{CA_KEY, CAS, CERTIFICATE, JOIN_TOKEN, REVOKED};

use crate::ToolResult;

/// The key of a CA that is trusted and does not sign yet.
const NEXT_KEY: &str = "ca-next.key";
const CLUSTER_SECRET: &str = "cluster-secret";
const CA_VALIDITY_MS: i64 = 3650 * 86_400_000;

/// Flags of `koios certs`.
#[derive(Debug, clap::Args)]
pub struct CertsArgs {
    /// Directory of the CA.
    #[arg(long, default_value = "koios-ca", value_name = "DIR", global = true)]
    dir: PathBuf,
    #[command(subcommand)]
    what: CertsCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertsCommand {
    /// Create a CA for ten years, a join token and a cluster secret.
    Init {
        /// Name of the cluster.
        #[arg(long = "cluster.name", default_value = "default", value_parser = name)]
        cluster: String,
    },
    /// Create the directory for --cluster.tls-dir of a node.
    Issue {
        /// Name of the node.
        #[arg(value_parser = name)]
        node: String,
        /// Its zone.
        #[arg(long, default_value = "default", value_parser = name)]
        zone: String,
        /// DNS name or IP address, if the certificate is to serve HTTPS too. Repeatable.
        #[arg(long, value_delimiter = ',')]
        host: Vec<String>,
        /// Where to write it. Default: nodes/NODE in the directory of the CA.
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        /// How long it is valid.
        #[arg(long, default_value = "1y", value_name = "DURATION", value_parser = validity_ms)]
        valid_for: i64,
    },
    /// Give nodes new keys and certificates, and optionally replace the CA.
    Rotate {
        /// Directories of nodes, besides those below nodes/ in the directory of the CA.
        #[arg(value_name = "NODE_DIR")]
        nodes: Vec<PathBuf>,
        /// A step of replacing the CA. Each must reach all nodes before the next.
        #[arg(long, value_name = "STEP")]
        authority: Option<AuthorityStep>,
        /// How long the certificates of nodes are valid.
        #[arg(long, default_value = "1y", value_name = "DURATION", value_parser = validity_ms)]
        valid_for: i64,
    },
    /// Revoke all certificates of a node, for ever.
    Revoke {
        /// Name of the node.
        #[arg(value_parser = name)]
        node: String,
        /// Directories of other nodes, besides those below nodes/ in the directory of the CA.
        #[arg(value_name = "NODE_DIR")]
        nodes: Vec<PathBuf>,
    },
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum AuthorityStep {
    /// Create a new CA and trust both.
    Add,
    /// Sign with the new one.
    Switch,
    /// Trust only the new one.
    Retire,
}

fn name(text: &str) -> Result<String, String> {
    koios_cluster::join::identity::check_name("name", text).map_err(|e| e.to_string())?;
    if [".", ".."].contains(&text) {
        Err("choose a name with letters".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

fn validity_ms(text: &str) -> Result<i64, String> {
    let ms =
        koios_model::duration::parse_duration(text).ok().filter(|ms| (1000..=CA_VALIDITY_MS).contains(ms));
    ms.ok_or_else(|| "write a duration from 1s to 10y, e.g. 90d".to_owned())
}

/// From now on, seconds.
fn validity(ms: i64) -> Range<i64> {
    let now_s = SystemClock::shared().now_ms() / 1000;
    now_s..now_s + ms / 1000
}

/// Runs the subcommand.
pub(crate) fn run(CertsArgs { dir, what }: CertsArgs) -> ToolResult {
    if !matches!(what, CertsCommand::Init { .. }) && matches!(dir.join(CA_KEY).try_exists(), Ok(false)) {
        return Err(format!(
            "{} has no CA. Name its directory with --dir, or run `koios certs init`",
            dir.display()
        )
        .into());
    }
    match what {
        CertsCommand::Init { cluster } => init(&dir, &cluster),
        CertsCommand::Issue { node, zone, host, out, valid_for } => {
            let out = out.unwrap_or_else(|| dir.join("nodes").join(&node));
            let cluster = files::read_authority(&dir)?.0.cluster;
            let flags = format!(
                "--cluster.name={cluster} --zone={zone} --node.name={node} --cluster.tls-dir={}",
                out.display()
            );
            issue(&dir, &out, &NodeName { cluster, zone, node }, &host, valid_for)?;
            println!("For TLS between nodes, start the node with --cluster.secret-file and {flags}");
            Ok(())
        }
        CertsCommand::Rotate { nodes, authority, valid_for } => {
            let nodes = node_dirs(&dir, nodes)?;
            let next = authority.map(|step| replace_authority(&dir, step)).transpose()?;
            nodes.iter().try_for_each(|node| issue(&dir, &node.path, &node.name, &node.hosts, valid_for))?;
            println!(
                "{} directories renewed; copy them to their nodes. {}",
                nodes.len(),
                next.unwrap_or("No restart is needed")
            );
            Ok(())
        }
        CertsCommand::Revoke { node, nodes } => {
            let all =
                [dir.clone()].into_iter().chain(node_dirs(&dir, nodes)?.into_iter().map(|node| node.path));
            for path in all {
                files::add_revoked(&path, &format!("node {node}"))?;
            }
            println!(
                "{node} is revoked. Copy {} to each --cluster.tls-dir and --cluster.ca-dir.",
                dir.join(REVOKED).display()
            );
            println!("If somebody else has its files, also change the cluster secret and the join token.");
            Ok(())
        }
    }
}

fn init(dir: &Path, cluster: &str) -> ToolResult {
    if let Some(name) = [CA_KEY, CAS, JOIN_TOKEN, CLUSTER_SECRET].iter().find(|name| dir.join(name).exists())
    {
        return Err(format!(
            "{} exists. Choose another --dir, or replace the CA with `koios certs rotate --authority`",
            dir.join(name).display()
        )
        .into());
    }
    let (certificate, key) = Authority::create(cluster, validity(CA_VALIDITY_MS))?;
    for (name, text, usage) in [
        (CA_KEY, key, "key of the CA; only for `koios certs` and --cluster.ca-dir"),
        (CAS, certificate, "certificate of the CA"),
        (JOIN_TOKEN, random_token()? + "\n", "for --cluster.join-token-file"),
        (
            CLUSTER_SECRET,
            random_token()? + "\n",
            "for --cluster.secret-file, unless the cluster has a secret",
        ),
    ] {
        files::write(dir, name, &text)?;
        println!("{}: {usage}", dir.join(name).display());
    }
    Ok(())
}

fn issue(ca: &Path, out: &Path, name: &NodeName, hosts: &[String], valid_ms: i64) -> ToolResult {
    let (authority, trust) = files::read_authority(ca)?;
    if Revocations::parse(&trust.revoked)?.has_node(&name.node) {
        return Err(format!("node {} is revoked. Choose another name", name.node).into());
    }
    let ((key, public_key), validity) = (generate_key()?, validity(valid_ms));
    let until = rfc3339(validity.end.min(authority.certificate.not_after) * 1000);
    files::write_node(out, &trust, Some((authority.issue(name, hosts, &public_key, validity)?, key)))?;
    println!("{}: certificate of {} in zone {}, valid until {until}", out.display(), name.node, name.zone);
    Ok(())
}

struct NodeDir {
    path: PathBuf,
    name: NodeName,
    hosts: Vec<String>,
}

/// The given directories and those below the CA's, without those of revoked nodes.
fn node_dirs(ca: &Path, mut paths: Vec<PathBuf>) -> ToolResult<Vec<NodeDir>> {
    let (authority, trust) = files::read_authority(ca)?;
    let below = ca.join("nodes").read_dir().into_iter().flatten().flatten();
    paths.extend(below.map(|entry| entry.path()).filter(|path| path.is_dir()));
    paths.sort();
    paths.dedup();
    let (revoked, mut all) = (Revocations::parse(&trust.revoked)?, Vec::new());
    for path in paths {
        let chain = koios_tls::certificates(FileReader::default().text(&path.join(CERTIFICATE))?.as_bytes());
        let old = chain.ok().and_then(|chain| Certificate::parse(chain.first()?)).unwrap_or_default();
        let name = old.node().filter(|name| name.cluster == authority.cluster).ok_or_else(|| {
            format!(
                "{} has no certificate of this cluster. Make one with `koios certs issue`",
                path.display()
            )
        })?;
        if !revoked.has_node(&name.node) {
            all.push(NodeDir {
                path,
                name,
                hosts: old.names.into_iter().filter(|n| !n.contains("://")).collect(),
            });
        }
    }
    Ok(all)
}

/// Returns what to do next.
fn replace_authority(dir: &Path, step: AuthorityStep) -> ToolResult<&'static str> {
    let (authority, trust) = files::read_authority(dir)?;
    match (step, dir.join(NEXT_KEY).exists()) {
        (AuthorityStep::Add, false) => {
            let (certificate, key) = Authority::create(&authority.cluster, validity(CA_VALIDITY_MS))?;
            files::write(dir, CAS, &format!("{}\n{certificate}", trust.cas.trim_end()))?;
            files::write(dir, NEXT_KEY, &key)?;
            Ok("When /cluster of every node shows two trusted CAs, go on with --authority=switch")
        }
        (AuthorityStep::Switch, true) => {
            files::write(dir, CA_KEY, &FileReader::default().text(&dir.join(NEXT_KEY))?)?;
            std::fs::remove_file(dir.join(NEXT_KEY)).map_err(|e| format!("{}: {e}", dir.display()))?;
            Ok(
                "When /cluster of every node shows a certificate from the new CA, go on with --authority=retire",
            )
        }
        (AuthorityStep::Retire, false) => {
            files::write(dir, CAS, &authority.pem)?;
            Ok("The CA is replaced")
        }
        (_, true) => Err("a new CA was added. The next step is --authority=switch".into()),
        (_, false) => Err("there is no new CA. The first step is --authority=add".into()),
    }
}
