//! Node records that travel over TCP connections, for networks that let no UDP datagrams through.
//!
//! A node that is configured as a static peer is asked for its record over the RPC between nodes, once per gossip
//! interval. Each answer is a sign of life, and the record enters the same view as a gossiped one (`gossip`). Owns the
//! JSON format: `{"node","generation","gossip","pairs":{…}}`, with the pairs of `gossip_keys`. A wrong record has the
//! same effect as a wrong record in gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::error::ParseError;
use crate::gossip::gossip_keys::NodeRecord;
use crate::view::cluster_view::{ClusterView, Member};

/// The record that a node sent, with its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRecord {
    /// Unique name of the node.
    pub name: String,
    /// Generation of its process; grows with every start.
    pub generation: u64,
    /// Its gossip address.
    pub gossip: SocketAddr,
    /// Record of the node.
    pub record: NodeRecord,
}

/// A record as it is sent.
#[derive(Serialize, Deserialize)]
pub struct PeerRecordJson {
    node: String,
    generation: u64,
    gossip: SocketAddr,
    pairs: BTreeMap<String, String>,
}

/// The record of the node that owns `view`, as JSON; `None` before the node is in its own view.
pub fn encode(view: &ClusterView) -> Option<PeerRecordJson> {
    let me: &Member = view.local_member()?;
    let pairs = me.record.encode().into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    Some(PeerRecordJson { node: me.name.clone(), generation: me.generation, gossip: me.gossip, pairs })
}

/// Parses a record.
///
/// # Errors
/// What is missing or invalid.
pub fn decode(json: PeerRecordJson) -> Result<PeerRecord, ParseError> {
    crate::join::identity::check_name("node name", &json.node)?;
    let record = NodeRecord::decode(|k| json.pairs.get(k).map(String::as_str));
    let record = record.ok_or(ParseError::IncompleteRecord)?;
    Ok(PeerRecord { name: json.node, generation: json.generation, gossip: json.gossip, record })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member;
    use std::sync::Arc;

    #[test]
    fn what_is_said_is_heard() {
        let me = member("a", "z", 7);
        let view = ClusterView {
            me: "a".into(),
            members: [("a".to_owned(), Arc::new(me.clone()))].into(),
            ..ClusterView::default()
        };
        let read = |text: &str| decode(serde_json::from_str(text)?);
        let peer_record = read(&serde_json::to_string(&encode(&view).unwrap()).unwrap()).unwrap();
        assert_eq!(
            (peer_record.name, peer_record.generation, peer_record.gossip, peer_record.record),
            (me.name, me.generation, me.gossip, me.record)
        );
        assert!(encode(&ClusterView::default()).is_none());
        for bad in [
            "",
            "{}",
            r#"{"node":"a/b","generation":1,"gossip":"1.1.1.1:1","pairs":{}}"#,
            r#"{"node":"a","generation":1,"gossip":"1.1.1.1:1","pairs":{}}"#,
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
