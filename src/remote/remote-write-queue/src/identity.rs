//! What makes an entry of `remote_write:` the same queue after a reload, and on a node with another configuration.
//!
//! A queue with a name is its tenant and that name. One without is its tenant and its destination: the URL, the user name, and
//! the headers that choose a tenant of the receiver. Everything else may change, and only tells apart the queues with one
//! destination. Each node has its own ids for the queues, and finds them with `find_ids`. Pure but for reading secrets.

use std::cmp::Reverse;

use koios_config::{RemoteWriteConfig, SecretSource};
use koios_http_client::http_client::read_secret;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh64::xxh64;

/// A header whose name has one of these words chooses a tenant of the receiver.
const TENANT_WORDS: [&str; 7] = ["org", "tenant", "account", "project", "namespace", "workspace", "dataset"];

/// Hashes of one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueIdentity {
    /// Of the tenant, the name or else the URL, and the position among the entries that are equal so far. It is unique in a
    /// configuration.
    pub position: u64,
    /// `None` for a stored queue whose entry the node has not seen yet. Its position then decides.
    destination: Option<u64>,
    /// Of the relabelling, the login as it is written, and its secrets. They are too short to give a secret away.
    details: [u16; 3],
}

/// A queue that a node knows.
pub(crate) struct KnownQueue {
    pub id: u64,
    pub identity: QueueIdentity,
    /// Whether it is in the configuration of the node.
    pub is_own: bool,
}

impl QueueIdentity {
    /// The identity of each entry of a configuration.
    pub fn of_entries(entries: &[RemoteWriteConfig]) -> Vec<Self> {
        let key = |entry: &RemoteWriteConfig| {
            let name = entry.name.clone().unwrap_or_else(|| entry.url.with_query());
            format!("{}\n{name}", entry.tenant.as_deref().unwrap_or_default())
        };
        let keys = Vec::from_iter(entries.iter().map(key));
        let identity = |(at, entry): (usize, &RemoteWriteConfig)| {
            let earlier = keys[..at].iter().filter(|key| **key == keys[at]).count() as u64;
            let account = if entry.name.is_some() { String::new() } else { account_at_receiver(entry) };
            Self {
                position: xxh64(keys[at].as_bytes(), earlier),
                destination: Some(xxh64(format!("{}\n{account}", keys[at]).as_bytes(), 0)),
                details: details(entry).map(|text| xxh64(text.as_bytes(), 0) as u16),
            }
        };
        entries.iter().enumerate().map(identity).collect()
    }

    /// This identity, followed by the others of its configuration that it could be taken for.
    pub fn with_siblings(self, all: &[Self]) -> Vec<Self> {
        [self]
            .into_iter()
            .chain(all.iter().copied().filter(|other| *other != self && self.may_be(other)))
            .collect()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.destination.is_some()
    }

    fn may_be(&self, other: &Self) -> bool {
        self.destination.zip(other.destination).map_or(self.position == other.position, |(a, b)| a == b)
    }
}

/// Empty if its file cannot be read.
fn secret(source: &SecretSource) -> String {
    read_secret(source, "secret").unwrap_or_default()
}

/// Lines `name=value`, sorted.
fn headers(entry: &RemoteWriteConfig, is_wanted: impl Fn(&str) -> bool) -> String {
    let general =
        entry.http.headers.iter().flat_map(|h| h.values.iter().map(|v| (h.name.clone(), secret(v))));
    let all = entry.headers.iter().cloned().chain(general).map(|(name, value)| (name.to_lowercase(), value));
    let mut lines =
        Vec::from_iter(all.filter(|(name, _)| is_wanted(name)).map(|(n, v)| format!("{n}={v}\n")));
    lines.sort();
    lines.concat()
}

fn account_at_receiver(entry: &RemoteWriteConfig) -> String {
    let has = |name: &str, words: &[&str]| words.iter().any(|word| name.contains(word));
    let user = entry.http.basic_auth.as_ref().and_then(|basic| basic.username.as_ref()).map(secret);
    headers(entry, |name| has(name, &TENANT_WORDS) && !has(name, &["key", "token", "secret"]))
        + &user.unwrap_or_default()
}

/// The debug forms may change with a release. Then the position decides.
fn details(entry: &RemoteWriteConfig) -> [String; 3] {
    let password = entry.http.basic_auth.as_ref().and_then(|basic| basic.password.as_ref());
    let token = entry.http.authorization.as_ref().and_then(|header| header.credentials.as_ref());
    let secrets =
        String::from_iter([password, token, entry.http.tls.cert.as_ref()].into_iter().flatten().map(secret));
    [
        format!("{:?}", (&entry.write_relabel_configs, entry.protocol)),
        format!("{:?}", (&entry.headers, &entry.http, &entry.sigv4, &entry.azure_ad, &entry.google_iam)),
        secrets + entry.url.reveal() + &headers(entry, |_| true),
    ]
}

/// The id of the known queue that each entry of one configuration continues. The most similar pairs are made first, and no
/// queue is continued twice.
pub(crate) fn find_ids(entries: &[QueueIdentity], known: &[KnownQueue]) -> Vec<Option<u64>> {
    let mut pairs = Vec::new();
    for (at, entry) in entries.iter().enumerate() {
        for KnownQueue { id, identity, is_own } in known.iter().filter(|known| entry.may_be(&known.identity))
        {
            let equal = entry.details.iter().zip(identity.details).filter(|(a, b)| **a == *b).count();
            let similarity =
                (equal == entry.details.len(), *is_own, equal, entry.position == identity.position);
            pairs.push((Reverse(similarity), entry.position, *id, at));
        }
    }
    pairs.sort();
    let mut ids = vec![None; entries.len()];
    for (.., id, at) in pairs {
        if ids[at].is_none() && !ids.contains(&Some(id)) {
            ids[at] = Some(id);
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identities(entries: &[&str]) -> Vec<QueueIdentity> {
        let list = String::from_iter(entries.iter().map(|keys| format!("- {{url: 'http://a/', {keys}}}\n")));
        QueueIdentity::of_entries(
            &koios_config::parse(&format!("remote_write:\n{list}"), "").unwrap().remote_write,
        )
    }

    /// The position before the reload of each entry after it.
    fn continued(before: Vec<QueueIdentity>, after: &[&str]) -> Vec<Option<u64>> {
        let known = (0..).zip(before).map(|(id, identity)| KnownQueue { id, identity, is_own: true });
        find_ids(&identities(after), &Vec::from_iter(known))
    }

    #[test]
    fn a_queue_does_not_depend_on_its_place() {
        for (keys, is_destination) in [
            ("headers: {X-Scope-OrgID: VALUE}", true),
            ("http_headers: {THANOS-TENANT: {secrets: [VALUE]}}", true),
            ("basic_auth: {username: VALUE}", true),
            ("name: VALUE", true),
            ("headers: {X-Api-Key: VALUE}", false),
            ("bearer_token: VALUE", false),
            ("write_relabel_configs: [{source_labels: [a], regex: VALUE, action: keep}]", false),
        ] {
            let [a, b] = ["a", "b"].map(|value| keys.replace("VALUE", value));
            assert_eq!(continued(identities(&[&a, &b]), &[&b]), [Some(1)], "{keys}");
            assert_eq!(continued(identities(&[&a, &b]), &[&b, &a]), [Some(1), Some(0)], "{keys}");
            assert_eq!(continued(identities(&[&b]), &[&a, &b]), [None, Some(0)], "{keys}");
            assert_eq!(continued(identities(&[&a]), &[&b]), [(!is_destination).then_some(0)], "{keys}");
            let edited = format!("{b}, enable_http2: true, follow_redirects: false");
            assert_eq!(continued(identities(&[&a, &b]), &[&edited]), [Some(1)], "{keys}");
        }
    }

    #[test]
    fn a_queue_without_a_destination_is_continued_by_its_position() {
        let at = |earlier| QueueIdentity { position: xxh64(b"\nhttp://a/", earlier), ..Default::default() };
        let entries = ["headers: {X-Scope-OrgID: a}", "headers: {X-Scope-OrgID: b}"];
        assert_eq!(continued(vec![at(0), at(1)], &entries), [Some(0), Some(1)]);
    }
}
