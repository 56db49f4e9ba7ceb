//! `koios check ready|healthy`. The checks of metrics and of service discovery have files of their own.

pub(crate) mod discovery;
pub(crate) mod metrics;
mod naming_rules;

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use koios_model::SystemClock;

use crate::ToolResult;
use crate::client::ClientArgs;
use crate::progress::ProgressLine;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args, Debug)]
pub struct ProbeArgs {
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// Repeat the check until it succeeds, for at most this duration, e.g. 1m.
    #[arg(long, value_name = "DURATION", value_parser = crate::times::duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Asks for `path` until it answers with success.
pub(crate) async fn probe(args: &ProbeArgs, path: &str) -> ToolResult<bool> {
    let (client, clock) = (args.client.open(true)?, SystemClock::shared());
    let (start_ns, mut progress) = (clock.mono_ns(), None);
    let body = loop {
        let response = client.get(&args.url, path, &[], RESPONSE_TIMEOUT).await;
        match response {
            Err(why) if Some(Duration::from_nanos(clock.mono_ns() - start_ns)) < args.wait => {
                progress
                    .get_or_insert_with(|| ProgressLine::new("waiting", None))
                    .set_message(why.to_string());
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            last => break last?,
        }
    };
    drop(progress);
    let text = String::from_utf8_lossy(&body);
    println!("{}", crate::output::printable(text.lines().next().unwrap_or_default()));
    Ok(true)
}

/// The bytes of a file, or of standard input for `-`.
pub(crate) fn read_input(path: &Path) -> ToolResult<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => std::io::stdin().read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    read.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    Ok(bytes)
}
