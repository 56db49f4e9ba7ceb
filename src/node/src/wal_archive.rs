//! Old paths of moved code.
// MOVED

pub fn open(
    ingest: &crate::components::IngestComponents,
    blocks: &crate::components::BlockComponents,
    settings: &crate::settings::Settings,
    me: &crate::identity::Identity,
    gossip: &std::sync::Arc<koios_cluster::Gossip>,
) -> Option<koios_actors::actix_ext::Mailbox<koios_actors::upload::WalArchiver>> {
    blocks.open_wal_archive(settings, me, ingest, gossip)
}
