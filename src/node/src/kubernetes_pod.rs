//! Takes the zone of this node from the Kubernetes node that its pod runs on.

use koios_cluster::join::identity::{check_name, replace_file};
use koios_kubernetes::own_pod::zone_of_node;

use crate::settings::Settings;

/// Applies `--zone.kubernetes-node`, unless a zone is set. The zone is saved, so that a restart needs no API server.
///
/// # Errors
/// If the zone is unknown. With a guess, all copies of a sample could be in one zone.
pub async fn apply_zone(settings: &mut Settings) -> Result<(), String> {
    let Some(node) = settings.args.zone_kubernetes_node.as_ref().filter(|_| settings.zone == "default")
    else {
        return Ok(());
    };
    let saved = settings.args.storage_path.join("cluster").join("zone");
    let zone = match zone_of_node(node).await {
        Ok(label) => {
            let zone = label.unwrap_or_else(|| "default".to_owned());
            replace_file(&saved, &zone).map_err(|e| e.to_string())?;
            zone
        }
        Err(why) => {
            let zone = std::fs::read_to_string(&saved)
                .map_err(|_| format!("--zone.kubernetes-node: {why}. To do without it, set --zone"))?;
            tracing::warn!(err = %why, zone, "cannot read the Kubernetes node; using the zone of the last start");
            zone
        }
    };
    check_name("zone", &zone).map_err(|e| e.to_string())?;
    settings.zone = zone;
    Ok(())
}
