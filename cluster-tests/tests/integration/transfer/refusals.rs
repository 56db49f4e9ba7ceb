//! Bad files and bad uploads are refused with the reason, with little memory, and nothing of them is stored.

use std::io::Write;
use std::process::Command;

use flate2::write::GzEncoder;
use koios_cluster_tests::push::Push;
use koios_cluster_tests::{NodeSpec, binary, scratch};

use super::{assert_has, finish, run, spec};

/// Compressed data that unpacks to 4 GiB of this text.
fn bomb(text: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(&text.repeat((1 << 20) / text.len())).unwrap();
    encoder.finish().unwrap().repeat(4096)
}

#[tokio::test]
async fn bad_files_and_uploads_store_nothing() {
    let root = scratch();
    let dir = root.path();
    let (node, closed) = (spec("n", dir, "").start(), NodeSpec::new("closed", dir).start());
    node.ready().await;
    closed.ready().await;
    for (bytes, want) in [
        (bomb(b"m 1 1\n"), "more than 250 times its size"),
        (bomb(b"\n"), "more than 250 times its size"),
        (bomb(b"a"), "the line has more than"),
        (b"m 1 99999999999\n# EOF\n".to_vec(), "line 1: the time 5138-11-16T09:46:39.000Z is more than 10"),
        (b"m 1 1\nm 1 17".to_vec(), "may be cut off"),
    ] {
        std::fs::write(dir.join("bad.om"), bytes).unwrap();
        let script = format!("ulimit -d 262144 && exec \"$0\" import bad.om --url={}", node.spec.http());
        let mut limited = Command::new("sh");
        limited.args(["-c", &script]).arg(binary::koios()).env("NO_PROXY", "*").current_dir(dir);
        assert_has(&finish(&mut limited, 1), &[want]);
    }
    assert_has(
        &run(dir, &format!("import bad.om --url={}", closed.spec.http()), 1),
        &["--web.enable-admin-api"],
    );

    node.leave_memory(512 << 20);
    let archive = [&b"../../outside/meta.json"[..], &[0; 1001]].concat();
    for (body, headers, want) in [
        (archive, &[][..], "not a stream of remote read frames"),
        (bomb(b"a")[..50_000].to_vec(), &[("Content-Encoding", "gzip")], "Content-Encoding"),
        (vec![0xff; 1000], &[], "the length of a frame"),
        (vec![0x80, 0x80, 0x80, 0x0f], &[], "bytes in a frame"),
        (vec![0; (32 << 20) + 1], &[], "more than 33554432 bytes"),
    ] {
        let request =
            Push { path: "/api/v1/admin/tsdb/import?job=../../outside", headers: headers.to_vec(), body };
        let reply = request.to(node.spec.http()).await.unwrap();
        assert!(reply.status == 400 && reply.body.contains(want), "{want}: {reply:?}");
    }
    assert_eq!(run(dir, "tsdb dump n", 0).lines().filter(|line| line.starts_with('{')).count(), 0);
    assert!(!dir.join("outside").exists());
}
