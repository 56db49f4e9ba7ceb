//! Target lists as programs and editors write them, from files and over HTTP.

use std::time::Duration;

use koios_model::SystemClock;
use koios_scrape::{FileDiscovery, HttpSdClient};

use crate::hostile::{job, response, serve, serve_bytes};

fn encodings(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    [text.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

fn client(server: &str, refresh: &str) -> HttpSdClient {
    let mut job =
        job(&format!("http_sd_configs: [{{url: 'HTTP://{server}/ü?a=b c', refresh_interval: {refresh}}}]"));
    HttpSdClient::new(job.http_sd_configs.remove(0), SystemClock::shared())
}

#[tokio::test]
async fn nulls_capitals_and_encodings_cost_no_target() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text, targets) in [
        ("t.json", r#"[{"Targets":["a:1",null],"Labels":{"b":null}},{"targets":null,"labels":null}]"#, 1),
        ("t.json", "null\n", 0),
        (
            "t.yml",
            "---\n- targets:\n  - a:1\n  -\n  - ''\n  labels:\n    b:\n- targets:\n  labels: ~\n---\n",
            1,
        ),
        ("T.YAML", "# none\n", 0),
    ] {
        let path = dir.path().join(name);
        let files = job(&format!("file_sd_configs: [{{files: [{}]}}]", path.display())).file_sd_configs;
        for bytes in encodings(text) {
            std::fs::write(&path, &bytes).unwrap();
            let read = FileDiscovery::new(&files).poll();
            assert_eq!(read.problems, [], "{text}");
            assert_eq!(read.groups.iter().flat_map(|g| &g.targets).count(), targets, "{text}");
            if name.ends_with("json") {
                let server = serve_bytes(response("Content-Type: application/json\r\n", &bytes)).await;
                let groups = client(&server, "1m").fetch_groups().await.unwrap();
                assert_eq!(groups.iter().flat_map(|g| &g.targets).count(), targets, "{text}");
            }
        }
    }
}

#[tokio::test]
async fn a_request_for_a_list_ends_at_the_refresh_interval() {
    let silent = serve(|stream, _| async move {
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(stream);
    });
    assert_eq!(
        client(&silent.await, "1s").fetch_groups().await.unwrap_err().to_string(),
        "no answer within 1 s"
    );
}
