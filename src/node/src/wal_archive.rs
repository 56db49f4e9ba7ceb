//! Old paths of moved code.
// MOVED

pub use koios_actors::upload::WalArchivingStats;

pub fn open(
    ingest: &crate::components::IngestComponents,
    blocks: &crate::components::BlockComponents,
    settings: &crate::settings::Settings,
    me: &crate::identity::Identity,
    gossip: &std::sync::Arc<koios_cluster::Gossip>,
) -> Option<koios_actors::actix_ext::Mailbox<koios_actors::upload::WalArchiver>> {
    blocks.open_wal_archive(settings, me, ingest, gossip)
}

pub fn export(e: &mut koios_telemetry::MetricWriter, stats: &WalArchivingStats, now_ns: u64) {
    stats.export(e, now_ns);
}
