//! Marathon: one target per port of each task. The servers are tried in their order.

use koios_config::StaticGroup;
use koios_http_client::credentials::non_empty;
use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[("app", "id"), ("image", "container.docker.image"), ("app_label_*", "labels")];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let token =
        non_empty(provider.secret("auth_token")?).map(|token| format!("token={token}")).unwrap_or_default();
    let mut failures = Vec::new();
    for server in provider.config.texts("servers") {
        let api = provider.api(server).header("authorization", &token);
        match api.get("/v2/apps/", &[("embed", "apps.tasks")]).await.and_then(|reply| reply.page("apps", &[]))
        {
            Ok(answer) => return Ok(answer.items("apps").iter().flat_map(app_targets).collect()),
            Err(why) => failures.push(why.to_string()),
        }
    }
    Err(failures.join("; ").into())
}

fn app_targets(app: &Value) -> Vec<StaticGroup> {
    let has_own_network = app.text("networks.0.mode") == "container";
    let mappings = ["container.portMappings", "container.docker.portMappings"].map(|path| app.items(path));
    let (declared, port_labels, port_field) = match mappings.into_iter().find(|list| !list.is_empty()) {
        Some(list) => {
            (list, "port_mapping_label_*", Some(if has_own_network { "containerPort" } else { "hostPort" }))
        }
        None => (
            app.items("portDefinitions"),
            "port_definition_label_*",
            app.flag("requirePorts").then_some("port"),
        ),
    };
    let mut targets = Vec::new();
    for task in app.items("tasks") {
        let host = task
            .first_text(&["ipAddresses.0.ipAddress"])
            .filter(|_| has_own_network)
            .unwrap_or_else(|| task.text("host"));
        let assigned = task.items("ports");
        let count = if declared.is_empty() { assigned.len() } else { declared.len() };
        for i in 0..count {
            let declaration = declared.get(i).unwrap_or(&Value::Null);
            // Port 0 leaves the choice to Mesos.
            let port = match (port_field.map_or(0, |field| declaration.number(field)), assigned.get(i)) {
                (0, Some(chosen)) if assigned.len() == count => chosen.number(""),
                (port, _) => port,
            };
            let labels = MetaLabels::new("marathon")
                .fields(app, LABELS)
                .fields(declaration, &[(port_labels, "labels")]);
            targets.push(labels.set("task", task.text("id")).set("port_index", i).target(&host, port));
        }
    }
    targets
}
