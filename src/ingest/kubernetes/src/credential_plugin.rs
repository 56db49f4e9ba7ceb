//! Credentials from the `exec` plugin or the `auth-provider` of a kubeconfig file, as the status of an ExecCredential.
//!
//! Errors have neither the arguments nor the output of a program, which may be tokens.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use koios_http_client::ApiError;
use koios_http_client::document::Document;
use koios_model::timestamp::parse_rfc3339;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const FAILED: &str = "the credential plugin of the kubeconfig file failed; try it with `kubectl`";

/// Runs a plugin. `dir` is the directory of the kubeconfig file.
pub(crate) async fn of_exec(exec: &Value, cluster: Option<Value>, dir: &Path) -> Result<Value, ApiError> {
    let program = exec.first_text(&["command"]).ok_or("`exec` has no `command`")?;
    let mut command = Command::new(if program.contains('/') { dir.join(program) } else { program.into() });
    let may_ask = exec["interactiveMode"] != "Never";
    if !may_ask {
        command.stdin(Stdio::null()).stderr(Stdio::null());
    }
    let spec = json!({ "interactive": may_ask && io::stdin().is_terminal(), "cluster": cluster });
    let info = json!({ "apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": spec });
    command.envs(exec.items("env").iter().map(|entry| (entry.text("name"), entry.text("value"))));
    let output =
        run(command.args(exec.texts("args", "")).env("KUBERNETES_EXEC_INFO", info.to_string())).await?;
    let output: Value = koios_config::yaml::read(&output).unwrap_or_default();
    Ok(output.get("status").filter(|status| status.is_object()).ok_or(FAILED)?.clone())
}

/// A stored access token is used if it is still valid at `until_ms`.
pub(crate) async fn of_provider(provider: &Value, until_ms: i64) -> Result<Value, ApiError> {
    let config = &provider["config"];
    if let Some(token) = config.first_text(&["id-token"]) {
        return Ok(json!({ "token": token }));
    }
    if config["access-token"].is_string() && parse_rfc3339(&config.text("expiry")) > Some(until_ms) {
        return Ok(json!({ "token": config["access-token"], "expirationTimestamp": config["expiry"] }));
    }
    let fix = "`auth-provider` has neither a valid token nor `cmd-path`; use an `exec` plugin";
    let mut command = Command::new(config.first_text(&["cmd-path"]).ok_or(fix)?);
    command.args(config.text("cmd-args").split_whitespace()).stdin(Stdio::null()).stderr(Stdio::null());
    for name in config.text("cmd-drop-env").split_whitespace() {
        command.env_remove(name);
    }
    let output = run(&mut command).await?;
    if config["token-key"].is_null() {
        return Ok(json!({ "token": output.trim() }));
    }
    let output: Value = serde_json::from_str(&output).unwrap_or_default();
    // The keys are paths such as `{.credential.access_token}`.
    let field = |key| output.first_text(&[config.text(key).trim_matches(['"', '{', '$', '.', '}'])]);
    Ok(json!({ "token": field("token-key").ok_or(FAILED)?, "expirationTimestamp": field("expiry-key") }))
}

/// Ends a program whose request has timed out.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

async fn run(command: &mut Command) -> Result<String, ApiError> {
    let program = command.get_program().to_owned();
    let failed = |e: io::Error| format!("cannot run the credential plugin {}: {e}", program.display());
    let mut child = KillOnDrop(command.stdout(Stdio::piped()).spawn().map_err(failed)?);
    let stdout =
        pipe::Receiver::from_owned_fd(child.0.stdout.take().ok_or(FAILED)?.into()).map_err(failed)?;
    let mut output = String::new();
    stdout.take(OUTPUT_BYTES_MAX).read_to_string(&mut output).await.map_err(failed)?;
    while child.0.try_wait().map_err(failed)?.is_none() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if child.0.wait().map_err(failed)?.success() { Ok(output) } else { Err(FAILED.into()) }
}
