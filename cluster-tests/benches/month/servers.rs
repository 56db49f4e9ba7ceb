//! The S3 server with the month, and the two systems that query it. Each system reaches it through a proxy that counts.

use std::any::Any;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use koios_block::BlockMeta;
use koios_cluster_tests::peers::{self, PeerProcess};
use koios_cluster_tests::recorded::on_object_store;
use koios_cluster_tests::store_proxy::StoreProxy;
use koios_cluster_tests::{Api, free_ports, until};
use koios_model::BlockId;
use koios_objstore::block_transfer::{META, upload_block};
use koios_objstore::{Bucket, BucketConfig};

use super::data;

const USER: &str = "bench";
const PASSWORD: &str = "bench-password";
const START_TIMEOUT: Duration = Duration::from_secs(60);

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn bucket_yaml(port: u16) -> String {
    let access = format!("access_key: {USER}, secret_key: {PASSWORD}, insecure: true");
    format!(
        "type: S3\nconfig: {{bucket: koios, endpoint: '{}', region: us-east-1, {access}}}\n",
        loopback(port)
    )
}

/// Waits until a path answers with this text in it.
async fn until_shown(port: u16, path: &str, text: &str) {
    let api = Api::new(loopback(port));
    until(&format!("{path} shows {text:?}"), START_TIMEOUT, || async {
        match api.get(path, &[]).await? {
            (200, body) if body.contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Starts MinIO on `dir`, and adds the blocks that its bucket lacks. All blocks get `source` as their producer.
pub async fn minio(program: &str, dir: &Path, pods: u64, source: &str) -> PeerProcess {
    let ([port, console], objects) = (free_ports(), dir.join("objects"));
    std::fs::create_dir_all(&objects).expect("directory");
    let args = [
        format!("MINIO_ROOT_USER={USER}"),
        format!("MINIO_ROOT_PASSWORD={PASSWORD}"),
        "MINIO_UPDATE=off".to_owned(),
        "MINIO_BROWSER=off".to_owned(),
        "MINIO_SCANNER_SPEED=slowest".to_owned(),
        program.to_owned(),
        "server".to_owned(),
        format!("--address={}", loopback(port)),
        format!("--console-address={}", loopback(console)),
        format!("--certs-dir={}", dir.join("certs").display()),
        objects.display().to_string(),
    ];
    let server = peers::start("env", port, &args);
    until_shown(port, "/minio/health/cluster", "").await;
    // With one drive, a directory is a bucket.
    std::fs::create_dir_all(objects.join("koios")).expect("directory");
    let config = BucketConfig::parse(&bucket_yaml(port), dir, &|_| None).expect("a good file");
    let bucket = Bucket::open(&config, BlockId::from_parts(1, 1)).await.expect("the bucket opens");
    for block in data::blocks() {
        let (path, written) = (format!("{}/{META}", block.id), dir.join(block.id.to_string()));
        if bucket.find(&path).await.expect("an answer").is_none() {
            block.write(dir, pods);
            let bytes = upload_block(&bucket, &written, block.id).await.expect("uploaded");
            std::fs::remove_dir_all(&written).expect("removed");
            println!("wrote block {}, {} MiB", block.id, bytes >> 20);
        }
        let mut meta = BlockMeta::parse(&bucket.get(&path).await.expect("meta.json")).expect("meta.json");
        source.clone_into(&mut meta.thanos.get_or_insert_default().source);
        bucket.put(&path, meta.to_json()).await.expect("meta.json");
    }
    server
}

/// Processes that answer queries from the bucket; stopped on drop.
pub struct System {
    /// Address of the HTTP API.
    pub addr: SocketAddr,
    pub pids: Vec<u32>,
    pub proxy: StoreProxy,
    _processes: Box<dyn Any>,
}

/// One node with its files in the empty directory `root`, once it has opened the blocks.
pub async fn koios(root: &Path, store_port: u16) -> System {
    let proxy = StoreProxy::start(store_port).await;
    let spec = on_object_store("koios", root, &bucket_yaml(proxy.port)).without_block_checks();
    std::fs::write(root.join("koios.yml"), "koios: {compact: {enabled: false}}\n").expect("configuration");
    let node = spec.start();
    node.ready().await;
    for block in data::blocks() {
        until_shown(spec.ports[0], "/api/v1/blocks?view=loaded", &block.id.to_string()).await;
    }
    System { addr: spec.http(), pids: vec![node.pid()], proxy, _processes: Box::new(node) }
}

/// `thanos store` and `thanos query` with their defaults, once the second knows the first.
pub async fn thanos(program: &str, root: &Path, store_port: u16) -> System {
    let (proxy, config) = (StoreProxy::start(store_port).await, root.join("thanos-bucket.yml"));
    std::fs::write(&config, bucket_yaml(proxy.port)).expect("configuration");
    let start = |component: &str, [http, grpc]: [u16; 2], flags: [String; 2]| {
        let listen =
            [format!("--http-address={}", loopback(http)), format!("--grpc-address={}", loopback(grpc))];
        peers::start(program, http, &[&[component.to_owned()][..], &listen, &flags].concat())
    };
    let (ports, data) = (free_ports(), root.join("thanos-data"));
    let flags =
        [format!("--objstore.config-file={}", config.display()), format!("--data-dir={}", data.display())];
    let store = start("store", ports, flags);
    until_shown(store.port, "/-/ready", "").await;
    let flags = [format!("--endpoint={}", loopback(ports[1])), "--query.replica-label=replica".to_owned()];
    let query = start("query", free_ports(), flags);
    until_shown(query.port, "/api/v1/stores", &data::END_MS.to_string()).await;
    let (addr, pids) = (loopback(query.port), vec![store.pid(), query.pid()]);
    System { addr, pids, proxy, _processes: Box::new((store, query)) }
}
